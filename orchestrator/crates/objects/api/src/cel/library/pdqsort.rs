//! Pattern-defeating quicksort (Orson Peters, 2021), tuned to give the order of Go's `sort.Slice`.
//!
//! The sort is not stable, but it is deterministic, and a policy can see where it puts equal keys
//! and NaN. Every threshold and every choice between equals here shows in that order.

use std::ops::Range;

const INSERTION_SORT_MAX: usize = 12;
/// From this length on, a part has nine samples for its pivot, and misplaced items are repaired.
const LONG: usize = 50;
const REPAIRS_MAX: usize = 5;

/// Sorts by `less`, which need not be a total order.
pub(super) fn sort<T: Copy>(items: &mut [T], less: impl Fn(T, T) -> bool) {
    let chances = usize::BITS - items.len().leading_zeros();
    let mut pending = vec![Part { span: 0..items.len(), chances, origin: Origin::Orderly }];
    let mut sorter = Sorter { items, less };
    while let Some(part) = pending.pop() {
        if part.span.len() <= INSERTION_SORT_MAX {
            part.span.clone().for_each(|at| sorter.settle((part.span.start..at).rev()));
        } else if part.chances == 0 {
            heapsort(&mut sorter.items[part.span], &sorter.less);
        } else {
            sorter.divide(part, &mut pending);
        }
    }
}

/// Items that are yet to be sorted among themselves.
struct Part {
    span: Range<usize>,
    /// How many more lopsided splits it may take before heapsort takes over.
    chances: u32,
    origin: Origin,
}

/// What the split that made a part has shown.
#[derive(PartialEq)]
enum Origin {
    /// Nothing speaks against the part being sorted already.
    Orderly,
    Mixed,
    /// The other side got less than an eighth.
    Lopsided,
}

struct Sorter<'a, T, Less> {
    items: &'a mut [T],
    less: Less,
}

impl<T: Copy, Less: Fn(T, T) -> bool> Sorter<'_, T, Less> {
    fn precedes(&self, a: usize, b: usize) -> bool {
        (self.less)(self.items[a], self.items[b])
    }

    /// Splits a part around a pivot, and adds what remains of it to `pending`.
    fn divide(&mut self, mut part: Part, pending: &mut Vec<Part>) {
        let Range { start, end } = part.span;
        if part.origin == Origin::Lopsided {
            scatter(&mut self.items[start..end]);
            part.chances -= 1;
        }
        let (at, looks_sorted) = self.survey(start..end);
        if looks_sorted && part.origin == Origin::Orderly && self.repair(start..end) {
            return;
        }

        // The item before a part is an earlier pivot. If the new one equals it, no item is smaller.
        let is_least = start > 0 && !self.precedes(start - 1, at);
        self.items.swap(start, at);
        let (pivot, less) = (self.items[start], &self.less);
        let goes_first = |item| if is_least { !less(pivot, item) } else { less(item, pivot) };
        let (count, has_moved) = separate(&mut self.items[start + 1..end], goes_first);
        let (before, after) = (start..start + count, start + count + 1..end);
        if is_least {
            return pending.push(Part { span: after, ..part });
        }
        self.items.swap(start, before.end);

        // The pivot counts for the side after it.
        let smaller = before.len().min(after.len() + 1);
        let [short, long] = if count <= after.len() { [before, after] } else { [after, before] };
        let origin = match (smaller < part.span.len() / 8, has_moved) {
            (true, _) => Origin::Lopsided,
            (false, true) => Origin::Mixed,
            (false, false) => Origin::Orderly,
        };
        pending.push(Part { span: long, origin, ..part });
        pending.push(Part { span: short, origin: Origin::Orderly, ..part });
    }

    /// Finds the median of samples at the quartiles, and whether they ascend. If nine samples
    /// descend, the part is turned round.
    fn survey(&mut self, span: Range<usize>) -> (usize, bool) {
        let mut inversions = 0;
        let mut median = |mut three: [usize; 3]| {
            for pair in [0, 1, 0] {
                if self.precedes(three[pair + 1], three[pair]) {
                    three.swap(pair, pair + 1);
                    inversions += 1;
                }
            }
            three[1]
        };
        let mut samples = [1, 2, 3].map(|nth| span.start + span.len() / 4 * nth);
        if span.len() >= LONG {
            samples = samples.map(|at| median([at - 1, at, at + 1]));
        }
        let at = median(samples);

        // Four medians compare three pairs each.
        if inversions < 12 {
            return (at, inversions == 0);
        }
        self.items[span.clone()].reverse();
        (span.start + span.end - 1 - at, true)
    }

    /// Moves a few misplaced items, and returns whether the part is then known to be sorted.
    fn repair(&mut self, span: Range<usize>) -> bool {
        let mut unseen = span.start..span.end - 1;
        for _ in 0..REPAIRS_MAX {
            let Some(at) = unseen.find(|&at| self.precedes(at + 1, at)) else { return true };
            if span.len() < LONG {
                break;
            }
            // Beside a NaN, an item can leave its part, as it does in Go.
            let floor = if at == span.start { at } else { 0 };
            self.settle((floor..=at).rev());
            self.settle(unseen.clone());
            unseen.start = at;
        }
        false
    }

    /// Swaps the item at each position with the next item, until a pair is in order.
    fn settle(&mut self, positions: impl Iterator<Item = usize>) {
        for at in positions {
            if !self.precedes(at + 1, at) {
                break;
            }
            self.items.swap(at, at + 1);
        }
    }
}

/// Hoare's partition. Returns how many items go first, and whether any had to move.
fn separate<T: Copy>(items: &mut [T], goes_first: impl Fn(T) -> bool) -> (usize, bool) {
    let count = items.iter().filter(|item| goes_first(**item)).count();
    let (front, back) = items.split_at_mut(count);
    let too_early = front.iter_mut().filter(|item| !goes_first(**item));
    let too_late = back.iter_mut().rev().filter(|item| goes_first(**item));
    let mut has_moved = false;
    for (a, b) in too_early.zip(too_late) {
        std::mem::swap(a, b);
        has_moved = true;
    }
    (count, has_moved)
}

/// Exchanges the middle samples for items that Marsaglia's xorshift picks, seeded by the length.
fn scatter<T>(items: &mut [T]) {
    let length = items.len();
    let middle = length / 4 * 2;
    let mut state = length as u64;
    for sample in [middle - 1, middle, middle + 1] {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        let pick = state % (2 << length.ilog2()) % length as u64;
        items.swap(sample, usize::try_from(pick).expect("it is below the length"));
    }
}

fn heapsort<T: Copy>(items: &mut [T], less: impl Fn(T, T) -> bool) {
    let sink = |heap: &mut [T], mut at: usize| {
        while let Some(child) = (2 * at + 1..heap.len())
            .take(2)
            .reduce(|left, right| if less(heap[left], heap[right]) { right } else { left })
            .filter(|&child| less(heap[at], heap[child]))
        {
            heap.swap(at, child);
            at = child;
        }
    };
    (0..items.len() / 2).rev().for_each(|at| sink(items, at));
    for last in (1..items.len()).rev() {
        items.swap(0, last);
        sink(&mut items[..last], 0);
    }
}

#[cfg(test)]
mod tests {
    /// `test_cases.txt` has orders that need no heapsort.
    #[test]
    fn keys_that_defeat_every_pivot_end_in_the_order_of_go() {
        let keys = [
            2, 3, 4, 5, 6, 7, 8, 9, 14, 0, 10, 13, 17, 36, 37, 38, 38, 11, 1, 37, 15, 18, 20, 12,
            36, 16, 19, 36, 21, 22, 38, 36, 37, 25, 24, 23,
        ];
        let expected = [
            9, 18, 0, 1, 2, 3, 4, 5, 6, 7, 10, 17, 23, 11, 8, 20, 25, 12, 21, 26, 22, 28, 29, 35,
            34, 33, 27, 31, 24, 13, 14, 32, 19, 30, 15, 16,
        ];
        let mut order = Vec::from_iter(0..keys.len());
        super::sort(&mut order, |a: usize, b: usize| keys[a] < keys[b]);
        assert_eq!(order, expected);
    }
}
