//! Full disks and foreign mounts. They need root, for a tmpfs.

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::*;

pub(super) struct Tmpfs(PathBuf);

impl Tmpfs {
    pub(super) fn at(path: PathBuf, options: &str) -> Outcome<Self> {
        mount(Some("tmpfs"), &path, Some("tmpfs"), MsFlags::empty(), Some(options))?;
        Ok(Self(path))
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

#[tokio::test]
async fn another_mount_in_the_volume_is_left_out() -> Outcome {
    if !::tests::root("another_mount_in_the_volume_is_left_out") {
        return Ok(());
    }
    let place = Place::new()?;
    fs::create_dir(place.at("from/mount"))?;
    let _mount = Tmpfs::at(place.at("from/mount"), "size=1m")?;
    fs::write(place.at("from/mount/file"), "foreign")?;
    assert_eq!(place.copy().await?.entries, 1);
    Ok(())
}

#[tokio::test]
async fn a_sink_leaves_the_reserve_and_names_a_full_disk() -> Outcome {
    if !::tests::root("a_sink_leaves_the_reserve_and_names_a_full_disk") {
        return Ok(());
    }
    let place = Place::new()?;
    let _disk = Tmpfs::at(place.at("to"), "size=8m,nr_inodes=100")?;
    fs::write(place.at("from/file"), pattern(6 * MIB))?;
    for (bytes, inodes, why) in [(3 * MIB, 0, "keeps 3"), (0, 100, "100 inodes")] {
        fs::write(place.at(&format!("from/new-{inodes}")), "")?;
        let reserve = Reserve { disk: Some(place.at("to")), bytes, inodes, reclaim: None };
        let mut sink = DirectorySink::open(&place.at("to"), reserve).await?;
        let mut source = DirectorySource::open(&place.at("from")).await?;
        let error = copy(&mut source, &mut sink, &|_| {}).await.err().ok_or("it is refused")?;
        assert!(error.kind == ErrorKind::NoSpace && error.message.contains(why), "{error}");
        assert_eq!(place.at("to/file").metadata()?.blocks(), 0, "it is refused at once");
    }
    fs::write(place.at("from/more"), pattern(6 * MIB))?;
    let error = place.copy().await.err().ok_or("the disk fills")?;
    assert!(error.kind == ErrorKind::NoSpace && error.message.starts_with("/more: "), "{error}");
    fs::remove_file(place.at("from/more"))?;
    assert_eq!(place.copy().await?.bytes_sent, 0);
    Ok(())
}
