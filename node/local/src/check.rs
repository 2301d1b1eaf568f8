//! A check and its result.

/// Result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There is no problem.
    Ok,
    /// It works, but could work better.
    Warn,
    /// It does not work.
    Fail,
}

/// What was checked, and what was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// The part of the installation, such as `disk`.
    pub group: &'static str,
    /// What was checked.
    pub name: String,
    /// The result.
    pub verdict: Verdict,
    /// The facts behind the verdict.
    pub found: String,
    /// How to correct it; empty if there is no problem.
    pub remedy: String,
}

/// Collects the checks of a group.
#[derive(Debug)]
pub struct Checks {
    group: &'static str,
    /// The checks so far.
    pub checks: Vec<Check>,
}

impl Checks {
    /// Begin a group.
    pub fn new(group: &'static str) -> Self {
        let checks = Vec::new();
        Self { group, checks }
    }

    /// Add a check without a problem.
    pub fn ok(&mut self, name: &str, found: impl Into<String>) {
        self.add(name, Verdict::Ok, found, "");
    }

    /// Add a check with a warning.
    pub fn warn(&mut self, name: &str, found: impl Into<String>, remedy: impl Into<String>) {
        self.add(name, Verdict::Warn, found, remedy);
    }

    /// Add a failed check.
    pub fn fail(&mut self, name: &str, found: impl Into<String>, remedy: impl Into<String>) {
        self.add(name, Verdict::Fail, found, remedy);
    }

    /// Add a check. The remedy is left out if there is no problem.
    pub fn add(
        &mut self,
        name: &str,
        verdict: Verdict,
        found: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        let remedy = match verdict {
            Verdict::Ok => String::new(),
            Verdict::Warn | Verdict::Fail => remedy.into(),
        };
        self.checks.push(Check {
            group: self.group,
            name: name.to_owned(),
            verdict,
            found: found.into(),
            remedy,
        });
    }
}
