//! Finds the alternatives of a filter that an event matches, with a binary search for its name, its stream and each
//! tag.
//!
//! A filter can have 12,288 values. Comparing each event with all of them would make a search thousands of times slower
//! than its work budget assumes. So the values are sorted, and each has a bitmask of the alternatives that list it.

use std::collections::BTreeMap;

use bytes::Bytes;
use sierradb_protocol::Selector;
use sierradb_protocol::prefix::after_any_tenant;
use sierradb_protocol::tenant::split_tenant;
use smallvec::SmallVec;

/// The maximum number of filter alternatives (selectors) in one [`Matcher`].
pub(crate) const MATCHER_WIDTH: usize = u64::BITS as usize;

/// Up to [`MATCHER_WIDTH`] selectors, prepared for matching.
#[derive(Debug)]
pub(crate) struct Matcher {
    names: PatternTable,
    prefixes: PatternTable,
    /// The text after `@*/` in each prefix that matches in every tenant.
    local_prefixes: PatternTable,
    tags: PatternTable,
    /// The number of different tags of each selector.
    tag_counts: Vec<usize>,
}

/// The names, prefixes or tags of all selectors, sorted for binary search.
#[derive(Debug, Default)]
struct PatternTable {
    sorted: Vec<Pattern>,
    /// A bitmask of the selectors that list no value in this table, and so accept any.
    unrestricted: u64,
    #[cfg(test)]
    comparisons: std::sync::atomic::AtomicUsize,
}

#[derive(Debug)]
struct Pattern {
    text: Bytes,
    /// A bitmask of the selectors that list this value. If the value is a stream prefix, the mask also includes the
    /// selectors that list a prefix of this value.
    selectors: u64,
    /// If this value is a stream prefix: the index in `sorted` of the longest other value that is a prefix of it.
    parent: Option<usize>,
}

impl Matcher {
    pub(crate) fn new(selectors: &[Selector]) -> Self {
        assert!(selectors.len() <= MATCHER_WIDTH, "{} selectors need more bits", selectors.len());
        let tags = PatternTable::new(selectors.iter().map(|it| &it.tags));
        let count = |nth| tags.sorted.iter().filter(|it| it.has_selector(nth)).count();
        let local = |it: &Bytes| after_any_tenant(it).map(|rest| it.slice_ref(rest));
        let local: Vec<Vec<_>> =
            selectors.iter().map(|it| it.prefixes.iter().filter_map(local).collect()).collect();
        Self {
            local_prefixes: PatternTable::new(local.iter()).link_prefixes(),
            names: PatternTable::new(selectors.iter().map(|it| &it.names)),
            prefixes: PatternTable::new(selectors.iter().map(|it| &it.prefixes)).link_prefixes(),
            tag_counts: (0..selectors.len()).map(count).collect(),
            tags,
        }
    }

    /// Whether any selector matches the event. Only selectors for whose index `counts` returns `true` are considered.
    pub(crate) fn matches<'a>(
        &self,
        stream_id: &[u8],
        name: &[u8],
        tags: impl Iterator<Item = &'a [u8]>,
        counts: impl Fn(usize) -> bool,
    ) -> bool {
        let named = self.names.find_exact(name).map_or(0, |it| it.selectors);
        let mut left = self.names.unrestricted | named;
        if left != 0 {
            let mut prefixed = self.prefixes.selectors_of(stream_id);
            if !self.local_prefixes.sorted.is_empty()
                && let Some((_, name)) = split_tenant(stream_id)
            {
                prefixed |= self.local_prefixes.selectors_of(name);
            }
            left &= self.prefixes.unrestricted | prefixed;
        }
        let mut found: SmallVec<&Pattern, 8> = SmallVec::new();
        if left & !self.tags.unrestricted != 0 {
            found.extend(tags.filter_map(|tag| self.tags.find_exact(tag)));
            // Deduplicate the matched tags, because an event can contain the same tag twice.
            found.sort_unstable_by_key(|it| &it.text);
            found.dedup_by(|one, other| one.text == other.text);
            left &= found.iter().fold(self.tags.unrestricted, |all, it| all | it.selectors);
        }
        let mut selectors = self.tag_counts.iter().enumerate();
        left != 0
            && selectors.any(|(nth, needed)| {
                left >> nth & 1 == 1
                    && found.iter().filter(|it| it.has_selector(nth)).count() == *needed
                    && counts(nth)
            })
    }
}

impl Pattern {
    fn has_selector(&self, nth: usize) -> bool {
        self.selectors >> nth & 1 == 1
    }
}

impl PatternTable {
    fn new<'a>(lists: impl Iterator<Item = &'a Vec<Bytes>>) -> Self {
        let (mut values, mut listed) = (Self::default(), BTreeMap::<&Bytes, u64>::new());
        for (nth, list) in lists.enumerate() {
            values.unrestricted |= u64::from(list.is_empty()) << nth;
            list.iter().for_each(|text| *listed.entry(text).or_default() |= 1 << nth);
        }
        let value =
            |(text, selectors)| Pattern { text: Bytes::clone(text), selectors, parent: None };
        values.sorted = listed.into_iter().map(value).collect();
        values
    }

    /// Sets each value's `parent` to its longest prefix in the table, and adds the parent's selectors to its own. One
    /// pass is enough, because a parent sorts before its children.
    fn link_prefixes(mut self) -> Self {
        let count = self.sorted.len();
        for mut value in std::mem::replace(&mut self.sorted, Vec::with_capacity(count)) {
            value.parent = self.longest_prefix_index(self.sorted.len(), &value.text);
            let parent = value.parent.and_then(|at| self.sorted.get(at));
            value.selectors |= parent.map_or(0, |it| it.selectors);
            self.sorted.push(value);
        }
        self
    }

    fn find_exact(&self, text: &[u8]) -> Option<&Pattern> {
        self.sorted.get(self.count_up_to(text).checked_sub(1)?).filter(|it| it.text == text)
    }

    /// Returns a bitmask of the selectors that list a prefix of `text`.
    fn selectors_of(&self, text: &[u8]) -> u64 {
        let longest = self.longest_prefix_index(self.count_up_to(text), text);
        longest.and_then(|at| self.sorted.get(at)).map_or(0, |it| it.selectors)
    }

    /// Returns the index of the longest value that is a prefix of `text`. `count` is the number of values `<= text`.
    /// Any matching value is also a prefix of value `count - 1`, so only that value and its ancestors are checked.
    fn longest_prefix_index(&self, count: usize, text: &[u8]) -> Option<usize> {
        let mut at = count.checked_sub(1)?;
        let last = self.sorted.get(at)?;
        let common = last.text.iter().zip(text).take_while(|(own, other)| own == other).count();
        while let Some(longer) = self.sorted.get(at).filter(|it| it.text.len() > common) {
            at = longer.parent?;
        }
        Some(at)
    }

    /// Returns the number of values that are less than or equal to `text`.
    fn count_up_to(&self, text: &[u8]) -> usize {
        self.sorted.partition_point(|it| {
            #[cfg(test)]
            self.comparisons.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            *it.text <= *text
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Generates short strings of `a` and `b`, some in a tenant, so that they are often equal or prefixes of each other.
    fn text() -> impl Strategy<Value = Bytes> {
        let start = prop::sample::select(["", "", "@a/", "@b/", "@*/"].as_slice());
        (start, vec(b'a'..=b'b', 0..4))
            .prop_map(|(start, it)| [start.as_bytes(), &it].concat().into())
    }

    fn selector() -> impl Strategy<Value = Selector> {
        (vec(text(), 0..3), vec(text(), 0..4), vec(text(), 0..3)).prop_map(|lists| {
            let mut selector = Selector::new();
            (selector.names, selector.prefixes, selector.tags) = lists;
            selector
        })
    }

    proptest! {
        #[test]
        fn matcher_agrees_with_evaluating_each_selector_separately(
            selectors in vec(selector(), 1..=MATCHER_WIDTH),
            (stream_id, name, tags) in (text(), text(), vec(text(), 0..12)),
        ) {
            let matcher = Matcher::new(&selectors);
            for (nth, selector) in selectors.iter().enumerate() {
                let expected = selector.matches(&stream_id, &name, |tag| tags.iter().any(|it| it == tag));
                let found = matcher.matches(&stream_id, &name, tags.iter().map(|it| &**it), |it| it == nth);
                prop_assert_eq!(found, expected, "{:?}", selector);
            }
        }
    }

    #[test]
    fn matching_a_maximum_size_filter_uses_logarithmically_many_comparisons() {
        let selector = |nth| {
            let values = (0..64).map(|it| format!("{nth}.{it}."));
            values.fold(Selector::new().name("E"), |all, it| all.name(&it).prefix(&it).tag(&it))
        };
        let matcher = Matcher::new(&Vec::from_iter((0..MATCHER_WIDTH).map(selector)));
        let tags = Vec::from_iter((0..64).map(|it| format!("63.{it}.")));
        assert!(matcher.matches(b"63.63.x", b"E", tags.iter().map(String::as_bytes), |_| true));
        let Matcher { names, prefixes, tags, .. } = &matcher;
        let counts = [names, prefixes, tags].map(|it| it.comparisons.load(Ordering::Relaxed));
        assert!(counts[0] <= 14 && counts[1] <= 14 && counts[2] <= 64 * 14, "{counts:?}");
    }
}
