//! Numbers of bytes, for people. Pure. Flags and fields read sizes as Kubernetes quantities.

/// For memory and disks: `812 KiB`, `40 MiB`, `3.4 GiB`.
pub fn binary(bytes: u64) -> String {
    match bytes {
        ..0x10_0000 => format!("{} KiB", bytes >> 10),
        0x10_0000..0x4000_0000 => format!("{} MiB", bytes >> 20),
        _ => format!("{}.{} GiB", bytes >> 30, ((bytes >> 20) % 1024) * 10 / 1024),
    }
}

/// For images: `17B`, `4.0kB`, `1.2GB`.
pub fn decimal(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["kB", "MB", "GB", "TB"];
    if bytes < 1000 {
        return format!("{bytes}B");
    }
    let mut tenths = bytes / 100;
    let mut unit = 0;
    while tenths >= 10_000 && unit + 1 < UNITS.len() {
        tenths /= 1000;
        unit += 1;
    }
    format!("{}.{}{}", tenths / 10, tenths % 10, UNITS[unit])
}

/// For snapshots: `31kB`, `120MB`.
pub fn decimal_whole(bytes: u64) -> String {
    match bytes.div_ceil(1000) {
        kilobytes @ ..10_000 => format!("{kilobytes}kB"),
        kilobytes => format!("{}MB", kilobytes / 1000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_short() {
        assert_eq!([812 << 10, 1 << 20, 7 << 29].map(binary), ["812 KiB", "1 MiB", "3.5 GiB"]);
        assert_eq!([17, 4096, 999_949, 1 << 30].map(decimal), ["17B", "4.0kB", "999.9kB", "1.0GB"]);
        assert_eq!([1, 120_000_000].map(decimal_whole), ["1kB", "120MB"]);
    }
}
