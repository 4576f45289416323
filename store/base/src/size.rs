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

/// As etcd's tools print sizes: `9 B`, `1.2 kB`, `20 kB`.
pub fn decimal_rounded(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    let mut unit = 0;
    let mut scale = 1_u64;
    while bytes / scale >= 1000 {
        scale *= 1000;
        unit += 1;
    }
    // Rounded twice, as etcdutl does: half up to tenths, then half to even. 659,456 is 660 kB.
    let tenths = (u128::from(bytes) * 10 + u128::from(scale) / 2) / u128::from(scale);
    if bytes < 10 {
        format!("{bytes} B")
    } else if tenths < 100 {
        format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[unit])
    } else {
        let whole = (tenths + 4 + tenths / 10 % 2) / 10;
        format!("{whole} {}", UNITS[unit])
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

    #[test]
    fn sizes_are_said_as_the_other_tools_say_them() {
        let said = [0, 9, 10, 999, 1000, 1234, 9949, 12_345, 20_480, 1_500_000, u64::MAX];
        assert_eq!(
            said.map(decimal_rounded),
            [
                "0 B", "9 B", "10 B", "999 B", "1.0 kB", "1.2 kB", "9.9 kB", "12 kB", "20 kB",
                "1.5 MB", "18 EB"
            ]
        );
        let halves = [659_449, 659_456, 660_549, 660_550, 999_500];
        assert_eq!(
            halves.map(decimal_rounded),
            ["659 kB", "660 kB", "660 kB", "661 kB", "1000 kB"]
        );
    }
}
