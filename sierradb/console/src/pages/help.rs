//! The console's page of the manual. It is part of the binary, because no page may load anything from another host.

use maud::{Html, html};
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use crate::page_request::Content;

const TEXT: &str = include_str!("../../../docs/operate/console.md");

pub(super) fn show() -> Content {
    let mut parser = Parser::new_ext(TEXT, Options::ENABLE_TABLES).peekable();
    let (mut events, mut other_page) = (Vec::new(), None);
    while let Some(mut event) = parser.next() {
        match (&mut event, parser.peek()) {
            (Event::Start(Tag::Heading { id, .. }), Some(Event::Text(title))) => {
                *id = Some(title.to_lowercase().replace(' ', "-").into());
            }
            // Replace links to other manual pages with the page's file name, because the console does not serve those
            // pages.
            (Event::Start(Tag::Link { dest_url, .. }), _) if !dest_url.starts_with('#') => {
                other_page =
                    dest_url.split(['/', '#']).find(|it| it.ends_with(".md")).map(str::to_owned);
                continue;
            }
            (Event::End(TagEnd::Link), _) if let Some(page) = other_page.take() => {
                event = Event::Text(format!(" ({page} in the manual)").into());
            }
            _ => {}
        }
        events.push(event);
    }
    let mut escaped = String::new();
    pulldown_cmark::html::push_html(&mut escaped, events.into_iter());
    Content::Fixed(html! { article { (Html::from_already_escaped(escaped)) } })
}
