//! The `process_*` metrics, from `/proc`.

use nix::unistd::{SysconfVar, sysconf};

use super::Page;

pub(super) fn report(page: &mut Page) {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let unit = |name| sysconf(name).ok().flatten().map(|value| value as f64);
    let (stat, machine) = (read("/proc/self/stat"), read("/proc/stat"));
    // Numbered as in proc_pid_stat(5). The second field, the program's name, may hold blanks.
    let field = |number: usize| {
        stat.rsplit_once(')')?.1.split_whitespace().nth(number - 3)?.parse::<f64>().ok()
    };
    let seconds = |number| Some(field(number)? / unit(SysconfVar::CLK_TCK)?);
    let booted = machine.lines().find_map(|line| line.strip_prefix("btime ")?.parse::<f64>().ok());
    let sum = |a: Option<f64>, b: Option<f64>| Some(a? + b?);
    let resident = field(24).zip(unit(SysconfVar::PAGE_SIZE)).map(|(pages, size)| pages * size);
    let open = std::fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as f64);
    for (name, value) in [
        ("process_cpu_seconds_total", sum(seconds(14), seconds(15))),
        ("process_start_time_seconds", sum(booted, seconds(22))),
        ("process_resident_memory_bytes", resident),
        ("process_virtual_memory_bytes", field(23)),
        ("process_open_fds", open),
        ("process_max_fds", unit(SysconfVar::OPEN_MAX)),
    ] {
        if let Some(value) = value {
            page.sample(name, &[], value);
        }
    }
}
