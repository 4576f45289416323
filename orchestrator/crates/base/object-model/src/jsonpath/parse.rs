//! The syntax of JSONPath templates. Each function consumes the start of the text that it is given.

use std::cmp::Ordering::{Equal, Greater, Less};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::{Node, Operator, Step};

/// How deep ranges, brackets and filters may nest, so that no template exhausts the stack.
const DEPTH_MAX: usize = 32;

/// Who a path is written for. The dialects differ only within brackets.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Dialect {
    Kubectl,
    /// A printer column: see [`column_brackets`].
    Column,
}

pub(super) fn template(mut text: &str) -> Result<Vec<Node>> {
    let (nodes, ended) = nodes(&mut text, 0)?;
    ensure!(!ended, "not in range, nothing to end");
    Ok(nodes)
}

/// A path without its braces.
pub(super) fn path(text: &str, dialect: Dialect) -> Result<Vec<Step>> {
    nested(text, 0, dialect)
}

/// Parses up to the end of the text or an `{end}`, and says whether it was the latter.
fn nodes(rest: &mut &str, depth: usize) -> Result<(Vec<Node>, bool)> {
    ensure!(depth < DEPTH_MAX, "too many nested ranges");
    let mut parsed = Vec::new();
    loop {
        let text = take_until(rest, |letter| letter == '{');
        if !text.is_empty() {
            parsed.push(Node::Print(vec![Step::Literal(text.into())]));
        }
        if !skip(rest, "{") {
            return Ok((parsed, false));
        }
        let is_range = keyword(rest, "range");
        let is_end = keyword(rest, "end");
        let path = steps(rest, 0, Dialect::Kubectl)?;
        if is_end {
            return Ok((parsed, true));
        }
        parsed.push(match is_range {
            true => Node::Range(path, nodes(rest, depth + 1)?.0),
            false => Node::Print(path),
        });
    }
}

fn nested(text: &str, depth: usize, dialect: Dialect) -> Result<Vec<Step>> {
    ensure!(depth < DEPTH_MAX, "too many nested brackets");
    steps(&mut format!("{text}}}").as_str(), depth + 1, dialect)
}

/// Parses a path and its closing brace.
fn steps(rest: &mut &str, depth: usize, dialect: Dialect) -> Result<Vec<Step>> {
    let mut steps = Vec::new();
    while !skip(rest, "}") {
        match rest.chars().next() {
            None | Some('\r' | '\n') => bail!("unclosed action"),
            Some(' ' | '@' | '$') => *rest = &rest[1..],
            Some('[') if skip(rest, "[?(") => steps.push(filter(rest, depth, dialect)?),
            Some('[') => steps.extend(brackets(rest, depth, dialect)?),
            Some('.') if skip(rest, "..") => {
                let repeated = matches!(steps.last(), Some(Step::Descend));
                ensure!(!repeated, "invalid multiple recursive descent");
                steps.push(Step::Descend);
                steps.extend(rest.starts_with(is_alphanumeric).then(|| field(rest)));
            }
            Some('.') => {
                *rest = &rest[1..];
                steps.push(field(rest));
            }
            Some(quote @ ('"' | '\'')) => steps.push(Step::Literal(string(rest, quote)?.into())),
            Some(first) if is_alphanumeric(first) || first == '+' || first == '-' => {
                steps.push(Step::Literal(literal(rest)?));
            }
            Some(other) => {
                bail!("unrecognized character in action: U+{:04X} '{other}'", u32::from(other))
            }
        }
    }
    Ok(steps)
}

/// A name, in which a backslash escapes a dot.
fn field(rest: &mut &str) -> Step {
    let mut escaped = false;
    let name = take_until(rest, |letter| {
        let ends = !escaped && is_terminator(letter);
        escaped = !escaped && letter == '\\';
        ends
    });
    if name == "*" { Step::Wildcard } else { Step::Field(name.replace('\\', "")) }
}

/// A number, `true` or `false`.
fn literal(rest: &mut &str) -> Result<Value> {
    if rest.starts_with(|first: char| first.is_alphabetic() || first == '_') {
        let word = take_until(rest, is_terminator);
        let flag = word.parse::<bool>().ok();
        return flag.map(Value::from).with_context(|| format!("unrecognized identifier {word}"));
    }
    let text = take_until(rest, |letter| letter != '.' && is_terminator(letter));
    let number = text.parse::<i64>().map(Value::from);
    let number = number.or_else(|_| text.parse::<f64>().map(Value::from));
    number.ok().with_context(|| format!("cannot parse number {text}"))
}

/// A quoted string with Go's escapes.
fn string(rest: &mut &str, quote: char) -> Result<String> {
    let mut letters = rest[1..].chars();
    let mut text = String::new();
    loop {
        match letters.next().context("unterminated quoted string")? {
            '\\' => text.push(unescape(&mut letters).context("invalid escape in quoted string")?),
            letter if letter == quote => break,
            letter => text.push(letter),
        }
    }
    *rest = letters.as_str();
    Ok(text)
}

fn unescape(letters: &mut std::str::Chars<'_>) -> Option<char> {
    let (start, digits, radix) = match letters.next()? {
        'a' => return Some('\x07'),
        'b' => return Some('\x08'),
        'f' => return Some('\x0c'),
        'n' => return Some('\n'),
        'r' => return Some('\r'),
        't' => return Some('\t'),
        'v' => return Some('\x0b'),
        letter @ ('\\' | '"' | '\'') => return Some(letter),
        'x' => (0, 2, 16),
        'u' => (0, 4, 16),
        'U' => (0, 8, 16),
        digit => (digit.to_digit(8)?, 2, 8),
    };
    let add_digit = |code: u32, _| Some(code * radix + letters.next()?.to_digit(radix)?);
    char::from_u32((0..digits).try_fold(start, add_digit)?)
}

/// `[0]`, `[1:3]`, `[*]`, `['name']`, or several of them with commas.
fn brackets(rest: &mut &str, depth: usize, dialect: Dialect) -> Result<Vec<Step>> {
    let (inside, after) = rest[1..].split_once(']').context("unterminated array")?;
    *rest = after;
    if dialect == Dialect::Column {
        return Ok(vec![column_brackets(inside)?]);
    }

    let member = |text: &str| match text.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''))
    {
        Some(name) => nested(&format!(".{name}"), depth, dialect),
        None => Ok(vec![slice(text)?]),
    };
    if !inside.contains(',') {
        return member(inside);
    }
    let members = inside.split(',').map(|text| member(text.trim()));
    Ok(vec![Step::Union(members.collect::<Result<_>>()?)])
}

/// In a printer column a quoted name is one key, whether or not its dots are escaped, and `[*]` also
/// takes a map.
fn column_brackets(inside: &str) -> Result<Step> {
    let unquote = |quote: char| inside.strip_prefix(quote)?.strip_suffix(quote);
    if let Some(name) = unquote('"').or_else(|| unquote('\'')) {
        return Ok(Step::Field(name.replace('\\', "")));
    }
    if inside == "*" {
        return Ok(Step::Wildcard);
    }

    // A cell shows one value, so only the first index of a union counts. Following them all would
    // let each union multiply the work.
    slice(inside.split_once(',').map_or(inside, |(first, _)| first))
}

fn slice(text: &str) -> Result<Step> {
    let bound = |text: &str| if text.is_empty() { Ok(None) } else { text.parse().map(Some) };
    let bounds: Result<Vec<Option<i64>>, _> =
        if text == "*" { ":" } else { text }.split(':').map(bound).collect();
    let (from, to, step) = match bounds.as_deref() {
        // The item at -1 ends where the array ends.
        Ok(&[index]) => (index, index.unwrap_or(0).checked_add(1).filter(|to| *to != 0), None),
        Ok(&[from, to]) => (from, to, None),
        Ok(&[from, to, step]) => (from, to, step),
        _ => bail!("invalid array index {text}"),
    };
    let step = usize::try_from(step.unwrap_or(1)).ok().filter(|step| *step > 0);
    Ok(Step::Slice { from: from.unwrap_or(0), to, step: step.context("step must be > 0")? })
}

/// What follows `[?(`.
fn filter(rest: &mut &str, depth: usize, dialect: Dialect) -> Result<Step> {
    let mut quote = None;
    let mut escaped = false;
    let mut condition = take_until(rest, |letter| {
        match (quote, letter) {
            (None, '"' | '\'') => quote = Some(letter),
            (Some(open), _) if letter == open && !escaped => quote = None,
            _ => {}
        }
        escaped = !escaped && letter == '\\';
        quote.is_none() && letter == ')'
    });
    ensure!(skip(rest, ")"), "unterminated filter");
    ensure!(skip(rest, "]"), "unclosed array expect ]");
    let is_operator = |letter| "!<>=".contains(letter);
    let left = nested(take_until(&mut condition, is_operator), depth, dialect)?;
    let operator: Operator = match take_until(&mut condition, |letter| !is_operator(letter)) {
        "" => return Ok(Step::Filter(left, None)),
        "==" => &[Equal],
        "!=" => &[Less, Greater],
        "<" => &[Less],
        "<=" => &[Less, Equal],
        ">" => &[Greater],
        ">=" => &[Greater, Equal],
        other => bail!("unrecognized filter operator {other}"),
    };
    Ok(Step::Filter(left, Some((operator, nested(condition, depth, dialect)?))))
}

/// Consumes `word`, and the spaces before it, if it stands alone.
fn keyword(rest: &mut &str, word: &str) -> bool {
    let after = rest.trim_start_matches(' ').strip_prefix(word);
    after.filter(|after| after.starts_with(is_terminator)).map(|after| *rest = after).is_some()
}

/// Consumes `prefix` if the text starts with it.
fn skip(rest: &mut &str, prefix: &str) -> bool {
    rest.strip_prefix(prefix).map(|after| *rest = after).is_some()
}

fn take_until<'a>(rest: &mut &'a str, ends: impl FnMut(char) -> bool) -> &'a str {
    let (taken, after) = rest.split_at(rest.find(ends).unwrap_or(rest.len()));
    *rest = after;
    taken
}

fn is_terminator(letter: char) -> bool {
    " \t\r\n.,[]$@{}".contains(letter)
}

fn is_alphanumeric(letter: char) -> bool {
    letter == '_' || letter.is_alphanumeric()
}
