//! Several directories are copied as they were in one pause.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;

async fn copy_both(places: &[Arc<Place>; 2], pod: &Arc<Pod>) -> Result<State> {
    let live = Live {
        writers: Box::new(Arc::clone(pod)),
        pause_max: limits::PAUSE_MAX,
        spool_folder: places[0].at("."),
        reserve: Reserve::default(),
    };
    let directories = places.iter().map(|place| place.directory()).collect();
    let mut source = DirectorySource::live(directories, live).await?;
    copy_set(&mut source, &mut [places[0].sink().await?, places[1].sink().await?]).await
}

fn write_both(places: &[Arc<Place>; 2], text: &'static str) -> Mutex<Option<Step>> {
    let other = Arc::clone(&places[1]);
    step(&places[0], move |place| {
        fs::write(place.at("from/state"), format!("log {text}"))?;
        Ok(fs::write(other.at("from/state"), format!("table {text}"))?)
    })
}

#[tokio::test]
async fn a_set_is_taken_in_one_pause_and_repeats_it_whole() -> Outcome {
    for (late_pauses, expected) in [(0, "frozen"), (1, "thawed")] {
        let places = [Arc::new(Place::new()?), Arc::new(Place::new()?)];
        fs::write(places[1].at("from/large"), pattern(3 * MIB))?;
        let pod = Arc::new(Pod {
            before_freeze: write_both(&places, "frozen"),
            after_thaw: write_both(&places, "thawed"),
            late_pauses,
            ..Pod::default()
        });
        copy_both(&places, &pod).await?;

        assert_eq!(pod.pauses.load(SeqCst), late_pauses + 1);
        assert_eq!(fs::read_to_string(places[0].at("to/state"))?, format!("log {expected}"));
        assert_eq!(fs::read_to_string(places[1].at("to/state"))?, format!("table {expected}"));
        assert!(fs::read(places[1].at("to/large"))? == pattern(3 * MIB));
    }
    Ok(())
}

#[tokio::test]
async fn a_node_of_an_earlier_release_and_too_large_a_set_are_unsupported() -> Outcome {
    // The answer of release 0.3.0.
    let answer =
        br#"{"Failed":{"kind":"Invalid","message":"an unknown message: unknown variant"}}"#;
    let (near, mut far) = tokio::io::duplex(4096);
    let answering = async {
        far.read_u8().await?;
        far.write_u32(answer.len().try_into()?).await?;
        far.write_u32(0).await?;
        Outcome::Ok(far.write_all(answer).await?)
    };
    let older = Connection::new(Box::new(near), "node n".to_owned());
    let opening = older.source_of_set(vec!["from".to_owned()], limits::PAUSE_DEFAULT);
    let (opened, answered) = tokio::join!(opening, answering);
    answered?;
    assert_eq!(opened.err().map(|error| error.kind), Some(ErrorKind::Unsupported));

    let set = vec!["from".to_owned(); limits::SET_SIZE_MAX + 1];
    let opened = connect(&Arc::new(Place::new()?)).source_of_set(set, limits::PAUSE_DEFAULT).await;
    assert_eq!(opened.err().map(|error| error.kind), Some(ErrorKind::Unsupported));
    Ok(())
}
