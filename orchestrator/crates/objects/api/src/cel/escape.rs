//! The names of a schema's properties in expressions: `a-b` is `a__dash__b`, and `if` is `__if__`.

const RESERVED: [&str; 21] = [
    "as",
    "break",
    "const",
    "continue",
    "else",
    "false",
    "for",
    "function",
    "if",
    "import",
    "in",
    "let",
    "loop",
    "namespace",
    "null",
    "package",
    "return",
    "true",
    "var",
    "void",
    "while",
];
const ESCAPES: [(&str, &str); 4] =
    [("__", "__underscores__"), (".", "__dot__"), ("-", "__dash__"), ("/", "__slash__")];

pub(super) fn is_reserved(name: &str) -> bool {
    RESERVED.contains(&name)
}

pub(super) fn is_needed(property: &str) -> bool {
    is_reserved(property) || ESCAPES.iter().any(|(plain, _)| property.contains(plain))
}

/// The name of a property in expressions, if it has one.
pub(super) fn encode(property: &str) -> Option<String> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "_.-/".contains(letter);
    if property.chars().next()?.is_ascii_digit() || !property.chars().all(is_allowed) {
        return None;
    }
    if is_reserved(property) {
        return Some(format!("__{property}__"));
    }
    Some(ESCAPES.iter().fold(property.into(), |name, (plain, coded)| name.replace(plain, coded)))
}

/// The property that a name stands for; `None` if the name has an unknown `__word__`.
pub(super) fn decode(name: &str) -> Option<String> {
    let mut property = String::new();
    let mut rest = name;
    while let Some(start) = rest.find("__") {
        let after = &rest[start + 2..];
        let (word, tail) = after.split_at(after.find('_').unwrap_or(0));
        if word.is_empty() || !tail.starts_with("__") {
            property.push_str(&rest[..=start]);
            rest = &rest[start + 1..];
            continue;
        }

        if is_reserved(word) && word.len() + 4 == name.len() {
            return Some(word.into());
        }
        let (plain, _) = ESCAPES.iter().find(|(_, coded)| coded.trim_matches('_') == word)?;
        property.extend([&rest[..start], plain]);
        rest = &tail[2..];
    }
    Some(property + rest)
}
