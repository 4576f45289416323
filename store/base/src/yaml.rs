//! What the anchors and aliases of a YAML text expand to, measured before they are expanded. Pure.

use std::collections::BTreeMap;

use serde_saphyr::granit_parser::{Event, Parser};

/// As much as the API takes in one request.
const COPIED_BYTES_MAX: usize = 3 << 20;
/// A long text, as of many documents, may copy so many times its length.
const COPIES_MAX: usize = 8;
/// What a value counts beside its text.
const NODE_BYTES: usize = 16;

/// Refuses a text that expands to far more than its length, in all its documents together.
pub fn check_aliases(text: &str) -> Result<(), String> {
    AliasBudget::for_text(text).charge(text)
}

/// [`check_aliases`] for a text whose documents are decoded one by one.
#[derive(Debug)]
pub struct AliasBudget {
    limit: usize,
    spent: usize,
}

impl AliasBudget {
    /// The budget of the whole text.
    pub fn for_text(text: &str) -> Self {
        Self { limit: COPIED_BYTES_MAX.max(text.len().saturating_mul(COPIES_MAX)), spent: 0 }
    }

    /// Counts a part of the text.
    pub fn charge(&mut self, part: &str) -> Result<(), String> {
        self.spent = self.spent.saturating_add(copied_bytes(part));
        if self.spent > self.limit {
            return Err(format!(
                "anchors and aliases expand to more than {} MiB",
                self.limit >> 20
            ));
        }
        Ok(())
    }
}

/// The bytes that a decoder copies: an anchored value once, and again for each alias. The count
/// ends at a syntax error, as the decoder does.
pub fn copied_bytes(text: &str) -> usize {
    if !text.contains('&') {
        return 0;
    }
    // The anchor and the size so far of each open list and map, and the size of each anchored value.
    let mut open = Vec::new();
    let mut anchored = BTreeMap::new();
    let mut copied = 0_usize;
    for (event, _) in
        Parser::new_from_str(text.trim_start_matches('\u{feff}')).map_while(Result::ok)
    {
        let own = NODE_BYTES + event.tag().map_or(0, |tag| tag.to_string().len());
        let (anchor, bytes) = match &event {
            Event::SequenceStart { .. } | Event::MappingStart { .. } => {
                open.push((event.anchor_id(), own));
                continue;
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => open.pop().unwrap_or_default(),
            Event::Scalar { value, .. } => (event.anchor_id(), own + value.len()),
            Event::Alias { anchor_id, .. } => {
                (None, anchored.get(anchor_id).copied().unwrap_or(own))
            }
            _ => continue,
        };
        if anchor.is_some() || matches!(event, Event::Alias { .. }) {
            copied = copied.saturating_add(bytes);
        }
        anchored.extend(anchor.map(|anchor| (anchor, bytes)));
        if let Some((_, outer)) = open.last_mut() {
            *outer = outer.saturating_add(bytes);
        }
    }
    copied
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_summed_over_aliases_anchors_and_documents() {
        assert_eq!(copied_bytes("run: a && ls *"), 0);
        assert_eq!(copied_bytes("[&a [xyz], *a, *a]"), 3 * (2 * NODE_BYTES + 3));
        let document = format!("---\n[&a {}{}]\n", "x".repeat(4000), ", *a".repeat(500));
        assert_eq!(check_aliases(&document), Ok(()));
        let nested = format!("{}{}{}", "&a [".repeat(100), "1,".repeat(3000), "]".repeat(100));
        let doubled = (0..99).map(|nth| format!("- &{} [*{nth}, *{nth}]\n", nth + 1));
        for text in [document.repeat(2), nested, format!("- &0 x\n{}", String::from_iter(doubled))]
        {
            check_aliases(&text).expect_err("too much");
        }
    }
}
