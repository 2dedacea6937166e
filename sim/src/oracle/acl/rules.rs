//! Applies ACL rules to a [`User`]. For an invalid rule, the result is the start of the error text that the server must
//! report.

use sierradb_protocol::command::Entry;

use super::categories::{ALWAYS_ALLOWED, CATEGORIES, EMPTY_CATEGORIES};
use super::passwords::{self, GENERATED_HASH};
use super::pattern::Pattern;
use super::user::User;

/// Maximum number of rules in one request.
pub const MAX_RULES: usize = 512;

/// Maximum length of a rule.
pub const MAX_RULE_BYTES: usize = 1_024;

/// Maximum number of patterns per user.
pub const MAX_PATTERNS: usize = 256;

/// Maximum number of passwords per user.
pub const MAX_PASSWORDS: usize = 8;

/// Maximum length of a user name.
pub const MAX_NAME_BYTES: usize = 128;

const UNKNOWN: &str = "unknown rule";
const TOO_MANY: &str = "a user can have at most";
const NO_SUCH_PASSWORD: &str = "the user has no such password";
const BAD_HASH: &str = "a hash must be";

type RuleResult = Result<(), &'static str>;

pub(super) fn check_name(name: &str) -> RuleResult {
    if is_word(name) && name.len() <= MAX_NAME_BYTES { Ok(()) } else { Err("a user name must be") }
}

impl User {
    /// Applies the rules of `ACL SETUSER`, which also refuses rules that would have no effect.
    pub(super) fn apply_request(&mut self, rules: &[String]) -> Result<(), String> {
        for (at, rule) in rules.iter().enumerate() {
            let applied = self.check_effect(rules, at).and_then(|()| self.apply(rule));
            applied.map_err(|cause| format!("rule {}: {cause}", at + 1))?;
        }
        Ok(())
    }

    /// Applies one ACL rule, as when loading a line of the users file.
    pub(super) fn apply(&mut self, rule: &str) -> RuleResult {
        if rule.len() > MAX_RULE_BYTES {
            return Err("the rule is longer than");
        }
        if let Some(pattern) = parse_pattern(rule)? {
            return self.add_pattern(pattern);
        }
        match rule.split_at_checked(1).ok_or(UNKNOWN)? {
            (">", "") => Err("a password cannot be empty"),
            (">", text) if self.has_password(text.as_bytes()) => Ok(()),
            (">", _) => self.add_hash(GENERATED_HASH.to_owned()),
            ("<", text) => {
                self.remove_hashes(|hash| passwords::hash_matches(hash, text.as_bytes()))
            }
            ("#", hash) => self.add_hash(passwords::normalise_hash(hash).ok_or(BAD_HASH)?),
            ("!", hash) => {
                let given = passwords::normalise_hash(hash).ok_or(BAD_HASH)?;
                self.remove_hashes(|hash| hash == given)
            }
            ("+" | "-", _) => self.add_command_rule(rule.to_ascii_lowercase()),
            ("&", "*") => Ok(()),
            ("&", _) => Err("channel rules are not supported"),
            ("(", _) => Err("selectors are not supported"),
            _ => self.apply_keyword(&rule.to_ascii_lowercase()),
        }
    }

    fn apply_keyword(&mut self, keyword: &str) -> RuleResult {
        match keyword {
            "on" => self.is_on = true,
            "off" => self.is_on = false,
            "nopass" => (self.hashes, self.has_nopass) = (Vec::new(), true),
            "resetpass" => (self.hashes, self.has_nopass) = (Vec::new(), false),
            "resetkeys" => self.patterns.clear(),
            "allcommands" => self.command_rules = vec!["+@all".to_owned()],
            "nocommands" => self.command_rules = vec!["-@all".to_owned()],
            "reset" => *self = Self::default(),
            "allchannels" | "resetchannels" | "clearselectors" => {}
            "sanitize-payload" | "skip-sanitize-payload" => {}
            _ => return Err(UNKNOWN),
        }
        Ok(())
    }

    fn add_hash(&mut self, hash: String) -> RuleResult {
        if !self.hashes.contains(&hash) {
            if self.hashes.len() == MAX_PASSWORDS {
                return Err(TOO_MANY);
            }
            self.hashes.push(hash);
        }
        self.has_nopass = false;
        Ok(())
    }

    fn remove_hashes(&mut self, is_meant: impl Fn(&str) -> bool) -> RuleResult {
        if !self.hashes.iter().any(|hash| is_meant(hash)) {
            return Err(NO_SUCH_PASSWORD);
        }
        self.hashes.retain(|hash| !is_meant(hash));
        Ok(())
    }

    fn add_pattern(&mut self, new: Pattern) -> RuleResult {
        let is_full = self.patterns.len() == MAX_PATTERNS;
        match self.patterns.iter_mut().find(|old| old.glob == new.glob) {
            Some(old) => {
                (old.reads, old.appends) = (old.reads | new.reads, old.appends | new.appends)
            }
            None if is_full => return Err(TOO_MANY),
            None => self.patterns.push(new),
        }
        if let Some(all) = self.patterns.iter().find(|it| it.glob == "*" && it.grants_read_write())
        {
            self.patterns = vec![all.clone()];
        }
        Ok(())
    }

    /// Adds a rule, replacing any earlier rule for the same command or category. So `+@read` fully undoes `-@read`.
    fn add_command_rule(&mut self, rule: String) -> RuleResult {
        let target = rule.split_at(1).1;
        let exists = match target.strip_prefix('@') {
            Some(it) => it == "all" || CATEGORIES.contains(&it) || EMPTY_CATEGORIES.contains(&it),
            None => Entry::find(target.as_bytes()).is_some(),
        };
        if !exists {
            return Err("unknown command or category");
        }
        self.command_rules.retain(|old| target != "@all" && old.split_at(1).1 != target);
        self.command_rules.push(rule);
        Ok(())
    }

    /// Refuses rule number `at` of a request if it would have no effect.
    fn check_effect(&self, rules: &[String], at: usize) -> RuleResult {
        let (earlier, rest) = rules.split_at(at);
        let Some((rule, later)) = rest.split_first() else { return Ok(()) };
        if let Ok(Some(new)) = parse_pattern(rule) {
            return self.check_adds_streams(&new, earlier, later);
        }
        let rule = rule.to_ascii_lowercase();
        if rule == "sanitize-payload" || rule == "skip-sanitize-payload" {
            Err("payloads are never sanitized")
        } else if rule.strip_prefix("+@").is_some_and(|it| EMPTY_CATEGORIES.contains(&it)) {
            Err("this Redis category has no commands")
        } else if rule.strip_prefix('-').is_some_and(|it| ALWAYS_ALLOWED.contains(&it)) {
            Err("AUTH, HELLO, QUIT and RESET are always allowed")
        } else {
            Ok(())
        }
    }

    /// Rejects the stream pattern `new` if a wider pattern of the user already covers it. As an exception, one request
    /// may list both patterns, because `ACL LIST` output can. The exception does not apply if the wider pattern comes
    /// first and grants read and append access, and `new` looks like an attempt to restrict that access.
    fn check_adds_streams(
        &self,
        new: &Pattern,
        earlier: &[String],
        later: &[String],
    ) -> RuleResult {
        let patterns = |rules: &[String]| -> Vec<Pattern> {
            rules.iter().filter_map(|rule| parse_pattern(rule).ok()?).collect()
        };
        let is_refused_by = |wide: &Pattern| {
            if !(wide.covers(new) && wide.reads >= new.reads && wide.appends >= new.appends) {
                return false;
            }
            let (earlier, later) = (patterns(earlier), patterns(later));
            let is_named = earlier.iter().chain(&later).any(|it| it.glob == wide.glob);
            let seems_to_restrict = wide.glob == "*" || !new.grants_read_write();
            !is_named || (wide.grants_read_write() && earlier.contains(wide) && seems_to_restrict)
        };
        match !self.patterns.contains(new) && self.patterns.iter().any(is_refused_by) {
            true => Err("adding a pattern after"),
            false => Ok(()),
        }
    }
}

/// Parses an ACL rule as a stream pattern. Returns `None` if the rule is not a pattern.
fn parse_pattern(rule: &str) -> Result<Option<Pattern>, &'static str> {
    let rule = if rule.eq_ignore_ascii_case("allkeys") { "~*" } else { rule };
    if !rule.starts_with(['~', '%']) {
        return Ok(None);
    }
    let (access, glob) = rule.split_once('~').unwrap_or((rule, ""));
    let (reads, appends) = match access.to_ascii_uppercase().as_str() {
        "" | "%RW" | "%WR" => (true, true),
        "%R" => (true, false),
        "%W" => (false, true),
        _ => return Err(UNKNOWN),
    };
    match is_word(glob) {
        true => Ok(Some(Pattern { glob: glob.to_owned(), reads, appends })),
        false => Err("a pattern must be"),
    }
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|it| !it.is_whitespace() && !it.is_control())
}
