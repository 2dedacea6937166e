//! Turns a Rust file into a flat list of tokens, without doc comments. Rules match token sequences, so comments and
//! strings cause neither false nor missed matches.

use proc_macro2::{Delimiter, Group, Span, TokenStream, TokenTree};

/// One token; delimiters are tokens of their own.
pub(crate) struct Token {
    pub(crate) text: String,
    /// The 1-based line on which the token starts.
    pub(crate) line: usize,
    /// The index of the matching closing delimiter, if this token is an opening delimiter.
    pub(crate) close: Option<usize>,
    /// Whether the token is inside a `#[cfg(test)]` item.
    pub(crate) in_test: bool,
}

/// The tokens of one file.
pub(crate) struct Source {
    pub(crate) tokens: Vec<Token>,
}

impl Source {
    /// Tokenizes `text`, or returns the lexer's error message.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let stream: TokenStream =
            text.parse().map_err(|error: proc_macro2::LexError| error.to_string())?;
        let mut source = Self { tokens: Vec::new() };
        source.flatten(stream);
        source.mark_tests();
        Ok(source)
    }

    /// Returns the text of token `index`, or an empty string past the end.
    pub(crate) fn at(&self, index: usize) -> &str {
        self.tokens.get(index).map_or("", |token| token.text.as_str())
    }

    /// Returns whether the tokens starting at `index` equal `words`.
    pub(crate) fn reads(&self, index: usize, words: &[&str]) -> bool {
        words.iter().enumerate().all(|(n, word)| self.at(index + n) == *word)
    }

    pub(crate) fn line(&self, index: usize) -> usize {
        self.tokens.get(index).map_or(0, |token| token.line)
    }

    /// Returns the index of the matching closing delimiter, or `index` if that token is not an opening delimiter.
    pub(crate) fn close(&self, index: usize) -> usize {
        self.tokens.get(index).and_then(|token| token.close).unwrap_or(index)
    }

    /// Returns the index after the attribute at `index`, or `index` if there is none.
    pub(crate) fn skip_attribute(&self, index: usize) -> usize {
        match (self.at(index), self.at(index + 1), self.at(index + 2)) {
            ("#", "[", _) => self.close(index + 1) + 1,
            ("#", "!", "[") => self.close(index + 2) + 1,
            _ => index,
        }
    }

    fn flatten(&mut self, stream: TokenStream) {
        let mut trees = stream.into_iter().peekable();
        while let Some(tree) = trees.next() {
            match tree {
                TokenTree::Punct(punct) if punct.as_char() == '#' => {
                    let inner = matches!(trees.peek(), Some(TokenTree::Punct(next)) if next.as_char() == '!');
                    let bang = if inner { trees.next() } else { None };
                    if matches!(trees.peek(), Some(TokenTree::Group(group)) if is_doc(group)) {
                        trees.next();
                        continue;
                    }
                    self.push("#".to_owned(), punct.span());
                    if let Some(bang) = bang {
                        self.push("!".to_owned(), bang.span());
                    }
                }
                TokenTree::Group(group) => self.push_group(&group),
                other => self.push(other.to_string(), other.span()),
            }
        }
    }

    fn push_group(&mut self, group: &Group) {
        let (open, close) = match group.delimiter() {
            Delimiter::Parenthesis => ("(", ")"),
            Delimiter::Brace => ("{", "}"),
            Delimiter::Bracket => ("[", "]"),
            Delimiter::None => return self.flatten(group.stream()),
        };
        let start = self.tokens.len();
        self.push(open.to_owned(), group.span_open());
        self.flatten(group.stream());
        let end = self.tokens.len();
        self.push(close.to_owned(), group.span_close());
        if let Some(token) = self.tokens.get_mut(start) {
            token.close = Some(end);
        }
    }

    fn push(&mut self, text: String, span: Span) {
        let line = span.start().line;
        self.tokens.push(Token { text, line, close: None, in_test: false });
    }

    fn mark_tests(&mut self) {
        let mut index = 0;
        while index < self.tokens.len() {
            let under_test = self.reads(index, &["#", "[", "cfg", "(", "test"])
                || self.reads(index, &["#", "[", "cfg", "(", "all", "(", "test"]);
            if !under_test {
                index += 1;
                continue;
            }
            let end = self.item_end(index);
            for token in self.tokens.iter_mut().take(end + 1).skip(index) {
                token.in_test = true;
            }
            index = end + 1;
        }
    }

    /// Returns the index of the last token of the item that starts, with its attributes, at `index`.
    pub(crate) fn item_end(&self, mut index: usize) -> usize {
        while self.skip_attribute(index) != index {
            index = self.skip_attribute(index);
        }
        while index < self.tokens.len() {
            match self.at(index) {
                ";" => return index,
                "{" => return self.close(index),
                _ => index = self.close(index) + 1,
            }
        }
        self.tokens.len().saturating_sub(1)
    }
}

/// True for the `[doc = "…"]` that a doc comment turns into.
fn is_doc(group: &Group) -> bool {
    group.delimiter() == Delimiter::Bracket
        && matches!(group.stream().into_iter().next(), Some(TokenTree::Ident(name)) if name == "doc")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cfg_test_items_are_marked_as_test_code() {
        let text =
            "fn a() {}\n#[cfg(test)]\n#[derive(X)]\nmod tests {\n    fn b() {}\n}\nfn c() {}\n";
        let source = Source::parse(text).unwrap();
        let product = source.tokens.iter().filter(|token| !token.in_test);
        let letters = product.filter(|token| ["a", "b", "c"].contains(&token.text.as_str()));
        assert_eq!(letters.map(|token| token.text.as_str()).collect::<String>(), "ac");
    }
}
