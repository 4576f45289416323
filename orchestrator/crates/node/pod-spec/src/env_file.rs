//! The syntax of the files that `fileKeyRef` reads. Pure.
//!
//! ```text
//! # A comment.
//! NAME='taken as it stands,
//! also over several lines' # another comment
//! ```

const BLANKS: [char; 2] = [' ', '\t'];

/// The first value of `key`. As in Kubernetes, an empty value counts as none, and what follows it
/// is not checked. An error quotes nothing, since the file may hold secrets.
pub fn find(text: &str, key: &str) -> Result<Option<String>, String> {
    let mut lines = text.lines().enumerate();
    while let Some((index, line)) = lines.next() {
        if is_comment(line) {
            continue;
        }
        let (name, value) = assignment(line, &mut lines.by_ref().map(|(_, line)| line))
            .map_err(|why| format!("line {}: {why}", index + 1))?;
        if name == key {
            return Ok((!value.is_empty()).then_some(value));
        }
    }
    Ok(None)
}

/// Parses the assignment that begins in `line`. A value of several lines consumes `further` ones.
fn assignment<'a>(
    line: &'a str,
    further: &mut dyn Iterator<Item = &'a str>,
) -> Result<(&'a str, String), &'static str> {
    const FORM: &str = "write it like NAME='value'";
    let (name, quoted) = line.trim_start_matches(BLANKS).split_once('=').ok_or(FORM)?;
    if name.is_empty() || name.ends_with(BLANKS) {
        return Err(FORM);
    }

    let mut value = String::new();
    // In a shell, too, `NAME= word` assigns nothing.
    if quoted.starts_with(BLANKS) {
        return Ok((name, value));
    }
    for part in std::iter::once(quoted.strip_prefix('\'').ok_or(FORM)?).chain(further) {
        match part.split_once('\'') {
            Some((last, rest)) if is_comment(rest) => return Ok((name, value + last)),
            Some(_) => return Err("only a comment may follow the closing quote"),
            None => value.extend([part, "\n"]),
        }
    }
    Err("the quote is never closed")
}

/// Whether a text is blank or only a comment.
fn is_comment(text: &str) -> bool {
    matches!(text.trim_start_matches(BLANKS).chars().next(), None | Some('#'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_what_stands_between_single_quotes() {
        for (text, value) in [
            ("# A='0'\n\n\tA='$B \\n#=' # one\r\nA='2'\nnonsense", Some("$B \\n#=")),
            ("B='\nA='\nA='1\n\n 2'", Some("1\n\n 2")),
            ("A=''\nA='1'", None),
            ("A= '1'", None),
            ("AB='1'", None),
        ] {
            assert_eq!(find(text, "A").expect(text).as_deref(), value, "{text}");
        }
    }

    #[test]
    fn an_error_names_the_line() {
        for line in ["B", "B=", "B=1", "B=\"1\"", "B ='1'", "='1'", "B='1'2", "B='1\n2"] {
            let error = find(&format!("C='\n'\n{line}"), "A").expect_err(line);
            assert!(error.starts_with("line 3: "), "{line}: {error}");
        }
    }
}
