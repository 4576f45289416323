//! What the rules say about one object. Pure.
//!
//! Findings quote programs and other users, whose text must never pass for a remedy or a verdict.
//! So it starts no line of its own, except as an indented detail.
//!
//! A remedy rests on what was observed, and may have a command. A guess is a `&'static str`. Commands
//! are built at run time, for one cluster, so no guess can have one.

use object_model::{Key, Object};
use serde_json::{Value, json};

/// The answer for one object.
#[derive(Debug, Default)]
pub struct Explanation {
    /// False for an object that is ready or has ended.
    pub waits: bool,
    /// The object's state, and its findings.
    pub text: String,
    pub findings: Vec<Finding>,
    /// The checks that have passed.
    pub passed: Vec<(Step, String)>,
    /// What the rules cannot judge.
    pub unchecked: Vec<String>,
    /// The objects that may hold this one up, and need an explanation of their own.
    pub blockers: Vec<Object>,
    /// The Services that it calls.
    pub callees: Vec<Object>,
    /// The Services that it calls, and that do not exist.
    pub missing_callees: Vec<Key>,
    /// The Ingress or route that serves a URL.
    pub route: Option<Object>,
    /// A container runs with settings that have changed since its start.
    pub has_stale_settings: bool,
    /// The pod is still starting or stopping, or its node is down. No change is to blame for that.
    pub is_blameless: bool,
}

/// One obstacle.
#[derive(Debug)]
pub struct Finding {
    pub cause: String,
    pub details: Vec<String>,
    /// The ways out, the least destructive first. A note has none.
    pub remedies: Vec<String>,
    /// What may be behind the cause, although nothing shows it.
    pub guesses: Vec<&'static str>,
    pub level: Level,
    pub step: Step,
}

/// How sure it is that something does not work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    #[default]
    Clear,
    /// Worth knowing, but no obstacle.
    Note,
    /// An obstacle, unless it is intended or has ended.
    Doubt,
    Fault,
}

impl Level {
    /// The word for programs. They need not tell a note from no finding.
    pub(super) fn verdict(self) -> &'static str {
        match self {
            Self::Clear | Self::Note => "clear",
            Self::Doubt => "doubt",
            Self::Fault => "fault",
        }
    }
}

/// The steps of a request, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    Host,
    Listener,
    Certificate,
    Rule,
    Service,
    Endpoints,
    Policy,
    Socket,
    Process,
    Calls,
    Response,
}

impl Step {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Host => "host name",
            Self::Listener => "listener",
            Self::Certificate => "certificate",
            Self::Rule => "rule",
            Self::Service => "Service",
            Self::Endpoints => "endpoints",
            Self::Policy => "policy",
            Self::Socket => "socket",
            Self::Process => "process",
            Self::Calls => "own calls",
            Self::Response => "response",
        }
    }
}

impl Explanation {
    pub(super) fn new(headline: &str, findings: Vec<Finding>, waits: bool) -> Self {
        let text = format!("{}.\n", one_line(headline));
        let mut explanation = Self { waits, text, ..Self::default() };
        explanation.extend(findings);
        explanation
    }

    pub(super) fn add(&mut self, finding: Finding) {
        if self.findings.iter().any(|it| it.cause == finding.cause && it.details == finding.details)
        {
            return;
        }

        self.text += &finding.paragraph();
        self.findings.push(finding);
    }

    pub(super) fn extend(&mut self, findings: impl IntoIterator<Item = Finding>) {
        for finding in findings {
            self.add(finding);
        }
    }

    pub(super) fn pass(&mut self, step: Step, result: impl Into<String>) {
        self.passed.push((step, result.into()));
    }

    /// Whether the object is a claim that may rightly wait for its first pod.
    pub(super) fn is_of_idle_claim(&self, object: &Object) -> bool {
        object.kind() == "PersistentVolumeClaim" && self.waits && self.level() < Level::Fault
    }

    /// Puts the API server's warnings about the object before the other findings, which they may
    /// well explain. An object that works is spared them.
    pub fn add_warnings(&mut self, warnings: Vec<String>) {
        if warnings.is_empty() || self.findings.iter().all(|it| it.level < Level::Doubt) {
            return;
        }

        let finding = Finding::note("The API server warns about its manifest.").with(warnings);
        let after_headline = self.text.find('\n').map_or(0, |end| end + 1);
        self.text.insert_str(after_headline, &finding.paragraph());
        self.findings.insert(0, finding);
    }

    /// The level of its own findings, as far as a change of an object may have caused them.
    pub fn blame(&self) -> Level {
        if self.is_blameless {
            return Level::Clear;
        }
        self.findings.iter().map(|finding| finding.level).max().unwrap_or_default()
    }

    pub(super) fn to_json(&self) -> Value {
        let headline = self.text.split("\n\n").next().unwrap_or_default().trim_end();
        let findings: Value = self.findings.iter().map(Finding::to_json).collect();
        json!({"verdict": self.level().verdict(), "state": headline, "findings": findings})
    }

    /// An object that waits without a cause of its own is held up by its blockers.
    pub fn level(&self) -> Level {
        let worst = self.findings.iter().map(|finding| finding.level).max().unwrap_or_default();
        if self.waits && worst < Level::Doubt { Level::Fault } else { worst }
    }
}

impl Finding {
    /// A fault of the process.
    pub(super) fn new(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::with_remedies(cause, vec![remedy.into()])
    }

    pub(super) fn with_remedies(cause: impl Into<String>, remedies: Vec<String>) -> Self {
        Self {
            cause: cause.into(),
            details: Vec::new(),
            remedies,
            guesses: Vec::new(),
            level: Level::Fault,
            step: Step::Process,
        }
    }

    /// Adds a further remedy.
    pub(super) fn or(mut self, remedy: impl Into<String>) -> Self {
        self.remedies.push(remedy.into());
        self
    }

    pub(super) fn doubt(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(cause, remedy).rated(Level::Doubt)
    }

    /// An observation that may be harmless, and what it might mean.
    pub(super) fn guess(cause: impl Into<String>, guess: &'static str) -> Self {
        Self::with_remedies(cause, Vec::new()).unproven(guess)
    }

    /// The obstacle matters only if the guess is right. So it is no fault, and loses its remedies.
    pub(super) fn unproven(self, guess: &'static str) -> Self {
        let level = self.level.min(Level::Doubt);
        Self { remedies: Vec::new(), guesses: vec![guess], level, ..self }
    }

    /// Adds guesses at what is behind the cause.
    pub(super) fn guessing(mut self, guesses: impl IntoIterator<Item = &'static str>) -> Self {
        self.guesses.extend(guesses);
        self
    }

    pub(super) fn note(cause: impl Into<String>) -> Self {
        Self::with_remedies(cause, Vec::new()).rated(Level::Note)
    }

    pub(super) fn with(mut self, details: impl IntoIterator<Item = impl Into<String>>) -> Self {
        for detail in details {
            let detail: String = detail.into();
            let is_containers_output = detail.starts_with('|');
            let shown =
                if is_containers_output { detail } else { advice::with_missing_flags(&detail) };
            self.details.push(shown);
        }
        self
    }

    pub(super) fn rated(self, level: Level) -> Self {
        Self { level, ..self }
    }

    pub(super) fn at(self, step: Step) -> Self {
        Self { step, ..self }
    }

    /// The remedies, and then the guesses, each called one.
    pub fn advice(&self) -> Vec<String> {
        self.remedies.iter().cloned().chain(self.labelled_guesses()).collect()
    }

    fn labelled_guesses(&self) -> impl Iterator<Item = String> {
        self.guesses.iter().map(|guess| format!("A guess: {guess}"))
    }

    fn paragraph(&self) -> String {
        let mut text = format!("\n{}\n", one_line(&self.cause));
        for line in self.details.iter().flat_map(|detail| detail.lines()) {
            let is_plain = line.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '|');
            text += &format!("  {}{}\n", if is_plain { "" } else { "| " }, one_line(line));
        }
        for remedy in &self.remedies {
            text += &format!("  -> {}\n", one_line(remedy));
        }
        for guess in self.labelled_guesses() {
            text += &format!("  ?  {guess}\n");
        }
        text
    }

    fn to_json(&self) -> Value {
        let level = if self.level == Level::Note { "note" } else { self.level.verdict() };
        json!({
            "level": level, "cause": self.cause, "details": self.details,
            "remedies": self.remedies, "guesses": self.guesses,
        })
    }
}

/// Puts spaces for the characters that break or reorder a line, or command a terminal.
pub(super) fn one_line(text: &str) -> String {
    let is_control =
        |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.replace(is_control, " ")
}
