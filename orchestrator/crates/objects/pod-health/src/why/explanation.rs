//! What the rules say about one object. Pure.
//!
//! Findings quote programs and other users, whose text must never pass for a remedy or a verdict.
//! So it starts no line of its own, except as an indented detail.

use object_model::Object;

/// The answer for one object.
#[derive(Debug, Default)]
pub struct Explanation {
    /// False for an object that is ready or has ended.
    pub waits: bool,
    /// The object's state, and its findings.
    pub text: String,
    pub findings: Vec<Finding>,
    /// A container logs errors now.
    pub logs_errors: bool,
    /// The checks that have passed.
    pub passed: Vec<(Step, String)>,
    /// What the rules cannot judge.
    pub unchecked: Vec<String>,
    /// The objects that may hold this one up, and need an explanation of their own.
    pub blockers: Vec<Object>,
    /// The Services that it calls.
    pub callees: Vec<Object>,
}

/// One obstacle.
#[derive(Debug)]
pub struct Finding {
    pub cause: String,
    pub details: Vec<String>,
    /// The ways out, the least destructive first. A note has none.
    pub remedies: Vec<String>,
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

        self.text += &format!("\n{}\n", one_line(&finding.cause));
        for line in finding.details.iter().flat_map(|detail| detail.lines()) {
            let is_plain = line.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '|');
            self.text += &format!("  {}{}\n", if is_plain { "" } else { "| " }, one_line(line));
        }
        for remedy in &finding.remedies {
            self.text += &format!("  -> {}\n", one_line(remedy));
        }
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
}

/// Puts spaces for the characters that break or reorder a line, or command a terminal.
pub(super) fn one_line(text: &str) -> String {
    let is_control =
        |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.replace(is_control, " ")
}
