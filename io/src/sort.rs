//! A sort for code that rarely runs. The standard sort is large, and is compiled again for each closure that it is
//! called with. All callers of this one share a single copy, which shortens the build.

use std::cmp::Ordering;

/// Sorts stably like [`slice::sort_by_key`], but with an allocation, and an indirect call for each comparison.
pub fn cold_sort_by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    let key_at = |at: usize| items.get(at).map(&key);
    for (a, b) in sorting_swaps(items.len(), &|a, b| key_at(a).cmp(&key_at(b))) {
        items.swap(a, b);
    }
}

/// Returns the swaps that sort `len` items, which `compare` compares by their original positions.
#[inline(never)]
fn sorting_swaps(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<(usize, usize)> {
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|a, b| compare(*a, *b));
    let mut swaps = Vec::new();
    // Follow each cycle of the permutation. A finished position becomes its own source.
    for start in 0..len {
        let mut at = start;
        while let Some(source) = sources.get_mut(at).map(|it| std::mem::replace(it, at))
            && source != start
        {
            swaps.push((at, source));
            at = source;
        }
    }
    swaps
}

#[cfg(test)]
mod tests {
    proptest::proptest! {
        #[test]
        fn the_order_is_that_of_the_standard_stable_sort(items: Vec<u8>) {
            let (mut sorted, mut expected) = (items.clone(), items);
            super::cold_sort_by_key(&mut sorted, |it| it % 8);
            expected.sort_by_key(|it| it % 8);
            assert_eq!(sorted, expected);
        }
    }
}
