//! Sets of completion indexes, as Jobs write them: `0,2-5,9`.
//!
//! A Job may have a hundred thousand indexes; a set takes as much room as it has gaps.

use std::fmt;

/// A set of completion indexes, held as sorted ranges that neither overlap nor touch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Indexes(Vec<(i64, i64)>);

impl Indexes {
    /// Reads a set whose members are below `completions`.
    pub fn parse(text: &str, completions: i64) -> Result<Self, String> {
        let mut ranges: Vec<(i64, i64)> = Vec::new();
        for part in text.split(',').filter(|_| !text.is_empty()) {
            let (first, last) = range(part, completions)?;
            if let Some((_, previous)) = ranges.last().filter(|(_, last)| *last >= first) {
                return Err(order(*previous, first));
            }
            ranges.push((first, last));
        }
        Ok(Self::of(ranges))
    }

    /// Parses leniently: skips malformed parts, and drops indexes from `completions` on, which the
    /// Job may have had before it was scaled down.
    pub fn below(text: &str, completions: i64) -> Self {
        let number = |text: &str| text.parse::<i64>().ok().filter(|number| *number >= 0);
        let ranges = text.split(',').filter_map(|part| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            Some((number(first)?, number(last)?.min(completions - 1)))
        });
        Self::of(ranges.filter(|(first, last)| first <= last).collect())
    }

    fn of(mut ranges: Vec<(i64, i64)>) -> Self {
        ranges.sort_unstable();
        let mut merged: Vec<(i64, i64)> = Vec::with_capacity(ranges.len());
        for (first, last) in ranges {
            match merged.last_mut() {
                Some((_, end)) if first <= *end + 1 => *end = last.max(*end),
                _ => merged.push((first, last)),
            }
        }
        Self(merged)
    }

    /// The union of two sets.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        Self::of([self.0.as_slice(), &other.0].concat())
    }

    /// The number of indexes.
    pub fn count(&self) -> i64 {
        self.0.iter().map(|(first, last)| last - first + 1).sum()
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether an index is a member.
    pub fn contains(&self, index: i64) -> bool {
        let after = self.0.partition_point(|(_, last)| *last < index);
        self.0.get(after).is_some_and(|(first, _)| *first <= index)
    }

    /// The intersection of two sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let mut one = self.0.iter().peekable();
        let mut two = other.0.iter().peekable();
        let mut both = Vec::new();
        while let (Some((first, last)), Some((begin, end))) = (one.peek(), two.peek()) {
            let shared = (*first.max(begin), *last.min(end));
            if shared.0 <= shared.1 {
                both.push(shared);
            }
            if last <= end {
                one.next()
            } else {
                two.next()
            };
        }
        Self(both)
    }

    /// The smallest member.
    pub fn first(&self) -> Option<i64> {
        self.0.first().map(|(first, _)| *first)
    }

    /// The indexes below `completions` that are not in the set, in ascending order.
    pub fn missing(&self, completions: i64) -> impl Iterator<Item = i64> {
        let starts = std::iter::once(0).chain(self.0.iter().map(|(_, last)| last + 1));
        let ends = self.0.iter().map(|(first, _)| *first).chain([completions]);
        starts.zip(ends).flat_map(move |(start, end)| start..end.min(completions))
    }
}

impl FromIterator<i64> for Indexes {
    fn from_iter<I: IntoIterator<Item = i64>>(members: I) -> Self {
        Self::of(members.into_iter().map(|index| (index, index)).collect())
    }
}

impl fmt::Display for Indexes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (nth, (first, last)) in self.0.iter().enumerate() {
            let comma = if nth == 0 { "" } else { "," };
            match last - first {
                0 => write!(formatter, "{comma}{first}")?,
                1 => write!(formatter, "{comma}{first},{last}")?,
                _ => write!(formatter, "{comma}{first}-{last}")?,
            }
        }
        Ok(())
    }
}

fn order(previous: i64, current: i64) -> String {
    format!("non-increasing order, previous: {previous}, current: {current}")
}

fn range(part: &str, completions: i64) -> Result<(i64, i64), String> {
    let number = |text: &str| {
        let number: i64 = text
            .parse()
            .map_err(|_| format!("cannot convert string to integer for index: {text:?}"))?;
        if number >= completions {
            return Err(format!("too large index: {text:?}"));
        }
        Ok(number)
    };
    match *part.split('-').collect::<Vec<_>>() {
        [one] => number(one).map(|index| (index, index)),
        [first, last] => match (number(first)?, number(last)?) {
            (first, last) if first >= last => Err(order(first, last)),
            range => Ok(range),
        },
        _ => Err(format!(
            "the fragment {part:?} violates the requirement that an index interval can have at \
             most two parts separated by '-'"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(text: &str) -> Indexes {
        Indexes::parse(text, 100).expect("a valid set")
    }

    #[test]
    fn sets_are_written_as_short_as_can_be() {
        for (members, text) in
            [(vec![], ""), (vec![3], "3"), (vec![4, 3], "3,4"), (vec![1, 3, 4, 5, 3, 7], "1,3-5,7")]
        {
            let indexes: Indexes = members.into_iter().collect();
            assert_eq!(indexes.to_string(), text);
            assert_eq!(set(text), indexes);
        }
    }

    #[test]
    fn a_set_knows_its_members() {
        let one = set("1,3-5,9");
        assert_eq!(one.count(), 5);
        let members: Vec<i64> = (0..11).filter(|index| one.contains(*index)).collect();
        assert_eq!(members, [1, 3, 4, 5, 9]);
        assert_eq!(one.missing(8).collect::<Vec<_>>(), [0, 2, 6, 7]);
        assert_eq!(one.missing(11).collect::<Vec<_>>(), [0, 2, 6, 7, 8, 10]);
        assert_eq!(one.intersection(&set("0-4,9,11")), set("1,3,4,9"));
        assert_eq!(one.union(&set("2,6-8")), set("1-9"));
        assert_eq!(Indexes::default().missing(2).collect::<Vec<_>>(), [0, 1]);
    }

    #[test]
    fn what_is_no_set_is_refused_or_read_as_far_as_it_goes() {
        for (text, why) in [
            ("a", "cannot convert string to integer for index: \"a\""),
            ("1-2-3", "the fragment \"1-2-3\" violates"),
            ("5", "too large index: \"5\""),
            ("2,1", "non-increasing order, previous: 2, current: 1"),
            ("2-2", "non-increasing order, previous: 2, current: 2"),
        ] {
            let actual = Indexes::parse(text, 5).expect_err("no set");
            assert!(actual.starts_with(why), "{actual}");
        }
        assert_eq!(Indexes::below("0,x,2-9,12", 5), set("0,2-4"));
    }
}
