//! Parses the conditions and operations of `loggos kv txn`, including etcdctl's forms of them.
//!
//! An unquoted value extends to the end of its expression. If it seems to contain more syntax, such
//! as a flag or a second operation, it is refused.

use std::io::{self, IsTerminal, Read};

use loggos_client::kv::{
    Compare, Delete, Field, KeyRange, Op, Put, Range, Relation, Revision, Txn,
};

use crate::cli::error::CliError;

const SCRIPT_BYTES_MAX: usize = 16 << 20;
const CONDITION: &str = "expected a condition such as `value(KEY)=blue` or `version(KEY)>0`";
const OPERATION: &str = "expected `put KEY VALUE`, `get KEY [--prefix]` or `del KEY [--prefix]`";
const ETCDCTL_PUT_FLAGS: [&str; 4] = ["--lease", "--prev-kv", "--ignore-value", "--ignore-lease"];

type Parsed<T> = Result<T, &'static str>;

/// How keys and values are written.
#[derive(Clone, Copy)]
pub(super) struct Syntax {
    /// Quotes and spaces are part of the keys and values.
    pub is_literal: bool,
}

impl Syntax {
    /// Parses the transaction from `--if`, `--then` and `--else`, or else from standard input.
    pub(super) fn read(self, flags: [&[String]; 3]) -> Result<Txn, CliError> {
        if flags.iter().any(|texts| !texts.is_empty()) {
            let texts = flags.map(|texts| texts.iter().map(String::as_str).collect());
            let txn = self.txn(texts.clone())?;
            if (Syntax { is_literal: true })
                .txn(texts)
                .is_ok_and(|literal| values(&literal).ne(values(&txn)))
            {
                note!("the quotes are not stored as part of the value; --literal keeps them");
            }
            return Ok(txn);
        }
        let mut script = String::new();
        if !io::stdin().is_terminal() {
            let read = io::stdin().take(SCRIPT_BYTES_MAX as u64 + 1).read_to_string(&mut script);
            read.map_err(|error| CliError::usage(format!("standard input: {error}")))?;
        }
        if script.len() > SCRIPT_BYTES_MAX {
            return Err(CliError::usage("standard input is too large for a transaction"));
        }
        if script.trim().is_empty() {
            return Err(CliError::usage("the transaction is empty; see `loggos kv txn --help`"));
        }
        self.script(&script)
    }

    /// As in etcdctl, an empty line ends each of the three sections.
    fn script(self, text: &str) -> Result<Txn, CliError> {
        let mut lines = text.trim_start_matches('\u{feff}').lines();
        let has_text = |line: &&str| !line.trim().is_empty();
        let sections = [(); 3].map(|()| lines.by_ref().take_while(has_text).collect());
        match lines.find(has_text) {
            None => self.txn(sections),
            Some(line) => Err(CliError::usage(format!(
                "{line:?} follows the third empty line, which ends the transaction"
            ))),
        }
    }

    fn txn(self, [conditions, then, otherwise]: [Vec<&str>; 3]) -> Result<Txn, CliError> {
        Ok(Txn {
            compares: parse_all(&conditions, |text| self.condition(text))?,
            success: parse_all(&then, |text| self.operation(text))?,
            failure: parse_all(&otherwise, |text| self.operation(text))?,
        })
    }

    fn condition(self, text: &str) -> Parsed<Compare> {
        use Relation::{Equal, Greater, Less, NotEqual};
        let (name, rest) = text.split_once('(').ok_or(CONDITION)?;
        let (key, rest) = self.key(rest, ')')?;
        let rest = rest.trim_start().strip_prefix(')').ok_or(CONDITION)?.trim_start();
        let (sign, value) = if self.is_literal {
            rest.split_at_checked(if rest.starts_with('!') { 2 } else { 1 }).ok_or(CONDITION)?
        } else {
            // `=<` is not an operator, so `=<a>` tests for equality with the value `<a>`.
            let signs = ["==", "!=", "<=", ">=", "<>", "=", "<", ">"];
            let split = |sign| Some((sign, rest.strip_prefix(sign)?));
            signs.into_iter().find_map(split).ok_or(CONDITION)?
        };
        let relation = match sign {
            "=" | "==" => Equal,
            "!=" => NotEqual,
            "<" => Less,
            ">" => Greater,
            _ => return Err("the operator must be =, !=, < or >"),
        };
        let value =
            self.value(if self.is_literal { value } else { value.trim_start_matches(' ') })?;
        let number = || value.trim().parse().or(Err("expected a whole number after the operator"));
        let field = match name.trim() {
            "value" | "val" => Field::Value(value.into()),
            "version" | "ver" => Field::Version(number()?),
            "create" | "c" => Field::CreateRevision(Revision(number()?)),
            "mod" | "m" => Field::ModRevision(Revision(number()?)),
            _ => return Err("the field must be value, version, create or mod"),
        };
        Ok(Compare { keys: KeyRange::key(key), relation, field })
    }

    fn operation(self, text: &str) -> Parsed<Op> {
        let (verb, rest) = text.trim_start().split_once(' ').ok_or(OPERATION)?;
        if !self.is_literal && rest.trim_start().starts_with("--") {
            return Err("the key must follow the verb; quote a key that begins with --");
        }
        if verb == "put" && rest.starts_with(' ') {
            // In "put $KEY $VALUE", the value's first word must not take the place of an empty key.
            return Err("expected the key after a single space");
        }
        let (key, rest) = self.key(rest, ' ')?;
        match (verb, rest.trim()) {
            _ if key.is_empty() => Err("the key is empty"),
            ("put", _) => {
                Ok(Put::new(key, self.value(rest.strip_prefix(' ').ok_or(OPERATION)?)?).into())
            }
            ("get", "") => Ok(Range::new(KeyRange::key(key)).into()),
            ("del", "") => Ok(Delete::new(KeyRange::key(key)).into()),
            ("get", "--prefix") => Ok(Range::new(KeyRange::prefix(key)).into()),
            ("del", "--prefix") => Ok(Delete::new(KeyRange::prefix(key)).into()),
            _ => Err(OPERATION),
        }
    }

    /// Splits off a key, which extends to `end` unless it is quoted.
    fn key(self, text: &str, end: char) -> Parsed<(String, &str)> {
        let text = if self.is_literal { text } else { text.trim_start() };
        let (key, rest) = text.split_at(text.find(end).unwrap_or(text.len()));
        if self.is_literal {
            return Ok((key.to_owned(), rest));
        }
        quoted(text).unwrap_or_else(|| Ok((key.trim_end().to_owned(), rest)))
    }

    fn value(self, text: &str) -> Parsed<String> {
        if self.is_literal { Ok(text.to_owned()) } else { unquote(text) }
    }
}

/// The values that a transaction may store.
fn values(txn: &Txn) -> impl Iterator<Item = &[u8]> {
    txn.success.iter().chain(&txn.failure).filter_map(|op| match op {
        Op::Put(put) => put.value.as_deref(),
        _ => None,
    })
}

/// Returns a value without its quotes, or the reason to doubt that it is meant as written.
fn unquote(text: &str) -> Parsed<String> {
    let is_flag = |word| word == "--ttl" || ETCDCTL_PUT_FLAGS.contains(&word);
    match quoted(text.trim_start_matches(' ')) {
        Some(Ok((value, rest))) if rest.trim().is_empty() => Ok(value),
        Some(_) => Err("the value is not a single quoted string; see also --literal"),
        None if text.starts_with(' ') => {
            Err("the value begins with a space; quote it, or use --literal")
        }
        None if text.split([' ', '=']).any(is_flag) => {
            Err("`put` takes no flags here; quote the value, or use --literal")
        }
        None if has_second_expression(text) => {
            Err("repeat the flag for each expression, or else quote the value or use --literal")
        }
        None => Ok(text.to_owned()),
    }
}

fn parse_all<T>(texts: &[&str], parse: impl Fn(&str) -> Parsed<T>) -> Result<Vec<T>, CliError> {
    let one = |text: &&str| parse(text).map_err(|why| CliError::usage(format!("`{text}`: {why}")));
    texts.iter().map(one).collect()
}

/// Splits off a quoted string, if the text begins with one. Only double quotes have escapes.
fn quoted(text: &str) -> Option<Parsed<(String, &str)>> {
    let split = if let Some(inner) = text.strip_prefix('\'') {
        inner.split_once('\'').map(|(string, rest)| (string.to_owned(), rest))
    } else if text.starts_with('"') {
        let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
        strings.next()?.ok().map(|string| (string, &text[strings.byte_offset()..]))
    } else {
        return None;
    };
    Some(split.ok_or("a quote is not closed, or an escape is not valid JSON; see also --literal"))
}

fn has_second_expression(value: &str) -> bool {
    let follows = |separators: &[char], starts: &[&str]| {
        let mut later = value.split(separators).skip(1).map(str::trim_start);
        later.any(|part| starts.iter().any(|start| part.starts_with(start)))
    };
    follows(&[';', ',', '&', '\n'], &["put ", "get ", "del "])
        || follows(&[';', ',', '&', '|', '\n', ' '], &["value(", "version(", "create(", "mod("])
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Syntax = Syntax { is_literal: false };
    const LITERAL: Syntax = Syntax { is_literal: true };

    #[test]
    fn conditions_are_read_as_they_are_meant() {
        for (syntax, text, key, value) in [
            (USUAL, "value(k)=two words", "k", "two words"),
            (USUAL, "value(k)==v", "k", "v"),
            (USUAL, "value(k)=", "k", ""),
            (USUAL, "value(k)=<a>", "k", "<a>"),
            (USUAL, " val( k ) = v", "k", "v"),
            (USUAL, r#"value("f(x)") = "a\"b""#, "f(x)", "a\"b"),
            (USUAL, r#"value('k')='"v"'"#, "k", "\"v\""),
            (LITERAL, r#"value("k")== v"#, "\"k\"", "= v"),
        ] {
            let expected = Compare::equal(key, Field::Value(value.into()));
            assert_eq!(syntax.condition(text), Ok(expected), "{text}");
        }
        assert_eq!(USUAL.condition(r#"mod("k") > "3""#), LITERAL.condition("mod(k)>3"));
        for wrong in ["value(k)>=v", "value(k)<>v", "mod(k)=x", "k=v"] {
            assert!(USUAL.condition(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn operations_are_read_as_they_are_meant() {
        for (syntax, text, key, value) in [
            (USUAL, "put k it's two words", "k", "it's two words"),
            (USUAL, r#"put k {"a": "b"}"#, "k", r#"{"a": "b"}"#),
            (USUAL, r#"put "a b"  "c\nd" "#, "a b", "c\nd"),
            (USUAL, "put k ", "k", ""),
            (LITERAL, r#"put k  "v" --lease"#, "k", r#" "v" --lease"#),
        ] {
            assert_eq!(syntax.operation(text), Ok(Put::new(key, value).into()), "{text}");
        }
        assert_eq!(
            USUAL.operation("del a --prefix"),
            Ok(Delete::new(KeyRange::prefix("a")).into())
        );
        for wrong in [
            "put k",
            "put  two words",
            "put --lease=5 k v",
            "del --prefix",
            "del '' --prefix",
            "get a z",
        ] {
            assert!(USUAL.operation(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn doubtful_values_are_refused_unless_they_are_literal() {
        for value in ["v --lease=5", "1; put b 2", "1 and value(b)=2", "\"v", "'a' 'b'", " v"] {
            let text = format!("put k {value}");
            assert!(USUAL.operation(&text).is_err(), "{value}");
            assert_eq!(LITERAL.operation(&text), Ok(Put::new("k", value).into()));
        }
    }

    #[test]
    fn a_script_has_three_sections() {
        let expected = USUAL.txn([vec!["mod(a)>0"], vec![], vec!["put a 1", "get b"]]).unwrap();
        assert_eq!(USUAL.script("mod(a)>0\r\n\r\n\r\nput a 1\r\nget b\r\n\r\n"), Ok(expected));
        assert!(USUAL.script("\n\n\nput a 1").is_err());
    }
}
