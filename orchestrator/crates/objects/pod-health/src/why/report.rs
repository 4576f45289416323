//! Joins the explanations of many objects into one answer with a verdict. Pure.

use std::collections::{BTreeMap, BTreeSet};

use object_model::Object;
use serde_json::{Value, json};

use super::explanation::one_line;
use super::{Explanation, Level, Step};
use crate::list;

/// A longer paragraph is printed only once in an answer.
const REPEATED_BYTES_MAX: usize = 200;

/// What the user has asked about.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Question {
    #[default]
    Object,
    Url,
    /// Many objects, in words such as `namespace shop`.
    Group(String),
}

/// The whole answer of `why`.
#[derive(Debug, Default)]
pub struct Answer {
    pub level: Level,
    pub text: String,
    /// The same for programs.
    pub data: Value,
    /// Too little could be read for an all-clear.
    pub is_incomplete: bool,
}

#[derive(Default)]
pub struct Report {
    question: Question,
    level: Level,
    /// The texts that are shown, each with its level.
    parts: Vec<(Level, String)>,
    /// The texts about changes. One with a fault leads the answer, and a guess ends it.
    changes: Vec<(Level, String)>,
    /// The same two lists for programs.
    parts_data: Vec<Value>,
    changes_data: Vec<Value>,
    /// The causes that are shown, with the uid of their object or of their pod's controller.
    shown: BTreeSet<(String, Vec<String>)>,
    /// The kind and key of each object that has a fault.
    broken: BTreeSet<String>,
    passed: BTreeSet<(Step, String)>,
    /// The first step that has a finding of each level.
    first_steps: BTreeMap<Level, Step>,
    unchecked: BTreeSet<String>,
    /// The names of the examined objects, by kind.
    examined: BTreeMap<String, BTreeSet<String>>,
}

impl Report {
    pub fn new(question: Question) -> Self {
        Self { question, ..Self::default() }
    }

    pub fn level(&self) -> Level {
        self.level
    }

    /// Adds the explanation of a URL itself.
    pub fn add_url(&mut self, explanation: Explanation) {
        self.add_steps(&explanation, false);
        self.parts_data.push(explanation.to_json());
        self.parts.push((explanation.level(), explanation.text));
    }

    /// Adds what the history says about the trouble of an object.
    pub fn add_change(&mut self, object: &Object, explanation: Explanation) {
        self.changes_data.push(data_of(object, &explanation));
        self.changes.push((explanation.level(), explanation.text));
    }

    /// `caller` names the object whose calls have led to this one.
    pub fn add(&mut self, object: &Object, explanation: Explanation, caller: Option<&str>) {
        let level = explanation.level();
        let is_survey = matches!(self.question, Question::Group(_));
        let kind = object.kind();
        self.examined.entry(kind.to_owned()).or_default().insert(object.key().to_string());
        if is_survey && explanation.is_of_idle_claim(object) {
            return;
        }
        self.add_steps(&explanation, caller.is_some() && !is_survey);
        if level == Level::Fault {
            self.broken.insert(format!("{kind} {}", object.key()));
        }

        let group = match object.controller() {
            Some(owner) if kind == "Pod" => owner.uid,
            _ => object.uid(),
        };
        let causes = explanation.findings.iter().map(|finding| finding.cause.clone()).collect();
        let is_asked_for = self.parts.is_empty() && !is_survey;
        if (is_asked_for || level > Level::Clear) && self.shown.insert((group.to_owned(), causes)) {
            self.parts_data.push(data_of(object, &explanation));
            let text = match caller {
                Some(caller) if kind == "Service" => {
                    explanation.text.replacen('\n', &format!(" {caller} depends on it.\n"), 1)
                }
                _ => explanation.text,
            };
            self.parts.push((level, text));
        }
    }

    fn add_steps(&mut self, explanation: &Explanation, is_called: bool) {
        self.level = self.level.max(explanation.level());
        self.unchecked.extend(explanation.unchecked.iter().cloned());
        if !is_called {
            self.passed.extend(explanation.passed.iter().cloned());
        }

        for finding in &explanation.findings {
            let step = if is_called { Step::Calls } else { finding.step };
            let first = self.first_steps.entry(finding.level).or_insert(step);
            *first = step.min(*first);
        }
    }

    /// `gaps` says what could not be read. With `is_incomplete`, that is too much for an all-clear.
    pub fn finish(self, gaps: &BTreeSet<String>, is_incomplete: bool) -> Answer {
        let mut level = self.level;
        let changes_of = |wanted: Level| {
            self.changes.iter().filter(move |(own, _)| *own == wanted).map(|(_, text)| text.clone())
        };
        let mut paragraphs: Vec<String> = changes_of(Level::Fault).collect();
        let mut printed = BTreeSet::new();
        for (nth, (own, text)) in self.parts.iter().enumerate() {
            // Notes would distract from a fault.
            if nth == 0 || *own > Level::Note || level < Level::Fault {
                paragraphs.push(without_repeats(text, &mut printed));
            }
        }
        paragraphs.extend(changes_of(Level::Doubt));

        if level >= Level::Doubt {
            paragraphs.extend(self.verdict());
        } else if is_incomplete {
            level = Level::Doubt;
            paragraphs.push("Too little could be read to tell whether it works.\n".to_owned());
        } else if let Question::Group(name) = &self.question
            && self.examined.is_empty()
        {
            level = Level::Doubt;
            paragraphs.push(format!("Found no workloads, Services or routes in {name}.\n"));
        } else {
            paragraphs.push(self.all_clear(gaps));
        }

        if level >= Level::Doubt && !gaps.is_empty() {
            let gaps = one_line(&list(gaps));
            paragraphs.push(format!("Details may be missing. Could not read: {gaps}.\n"));
        }
        let data = json!({
            "verdict": level.verdict(),
            "changes": self.changes_data,
            "objects": self.parts_data,
            "unchecked": self.unchecked,
            "unread": gaps,
        });
        Answer { level, text: paragraphs.join("\n"), data, is_incomplete }
    }

    fn verdict(&self) -> Option<String> {
        if self.level == Level::Doubt {
            return Some("No fault is certain, but the above may be the cause.\n".to_owned());
        }
        let has_doubts = self.parts.iter().any(|(level, _)| *level == Level::Doubt);
        if has_doubts && matches!(self.question, Question::Group(_)) {
            return Some(format!(
                "Broken: {}. The other findings are not certain.\n",
                list(&self.broken)
            ));
        }
        if self.question != Question::Url {
            return None;
        }

        let failing = *self.first_steps.get(&Level::Fault)?;
        let before = table(self.passed.iter().filter(|(step, _)| *step < failing));
        let more = if before.is_empty() { "" } else { " These pass:" };
        Some(format!("The first step that fails: {}.{more}\n{before}", failing.name()))
    }

    fn all_clear(&self, gaps: &BTreeSet<String>) -> String {
        let counts = self.examined.iter().map(|(kind, names)| format!("{kind} ({})", names.len()));
        let objects = Vec::from_iter(counts).join(", ");
        let mut text = match &self.question {
            Question::Group(name) => {
                let steps = BTreeSet::from_iter(self.passed.iter().map(|(step, _)| *step));
                let steps = String::from_iter(steps.iter().map(|it| format!(", {}", it.name())));
                format!(
                    "Found nothing wrong in {name}. Checked:\n  objects: {objects}\n  \
                     checks:  status, conditions, events{steps}\n"
                )
            }
            _ if self.passed.is_empty() => {
                format!("Found nothing wrong. Checked:\n  the status of {objects}\n")
            }
            _ => format!("Found nothing wrong. Checked:\n{}", table(self.passed.iter())),
        };

        text += "Not checked:\n  whether the program's results are right: no request was sent\n";
        for what in self.unchecked.iter().chain(gaps) {
            text += &format!("  {}\n", one_line(what));
        }
        text
    }
}

fn data_of(object: &Object, explanation: &Explanation) -> Value {
    let mut data = explanation.to_json();
    data["apiVersion"] = object.api_version().into();
    data["kind"] = object.kind().into();
    data["namespace"] = object.namespace().into();
    data["name"] = object.name().into();
    data
}

/// Cuts each long paragraph that is among the `printed` ones to its first line. Client and server
/// both find the policy between them, for example.
fn without_repeats(text: &str, printed: &mut BTreeSet<String>) -> String {
    let mut paragraphs = Vec::new();
    for paragraph in text.trim_end_matches('\n').split("\n\n") {
        let is_repeat =
            paragraph.len() > REPEATED_BYTES_MAX && !printed.insert(paragraph.to_owned());
        paragraphs.push(match paragraph.split_once('\n') {
            Some((cause, _)) if is_repeat => format!("{cause}\n  As above.\n"),
            _ => format!("{paragraph}\n"),
        });
    }
    paragraphs.join("\n")
}

fn table<'a>(passed: impl Iterator<Item = &'a (Step, String)>) -> String {
    passed.map(|(step, result)| format!("  {:<12} {}\n", step.name(), one_line(result))).collect()
}
