//! How long things took, by kind of event, over all seeds.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

/// Every path should be back so soon. A busy machine misses it, so it fails no seed.
const AIM: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Figures(Mutex<BTreeMap<String, Vec<Sample>>>);

struct Sample {
    time: Duration,
    /// Where to look, if it is the worst.
    source: String,
}

impl Figures {
    pub(super) fn add(&self, row: String, time: Duration, source: String) {
        self.0.lock().expect("no panic").entry(row).or_default().push(Sample { time, source });
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "{:<58} count  in {AIM:?}  median  worst", "seconds until")?;
        for (row, samples) in self.0.lock().expect("no panic").iter_mut() {
            samples.sort_by_key(|sample| sample.time);
            let count = samples.len();
            let in_time = samples.iter().filter(|sample| sample.time <= AIM).count();
            let median = samples[count / 2].time.as_secs_f64();
            let Sample { time, source } = &samples[count - 1];
            let worst = time.as_secs_f64();
            writeln!(
                out,
                "{row:<58} {count:>5} {in_time:>7} {median:>7.1} {worst:>6.1}  {source}"
            )?;
        }
        Ok(())
    }
}
