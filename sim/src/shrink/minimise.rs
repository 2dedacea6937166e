//! Delta debugging: reduces a list to the items that are needed to reproduce a failure.

/// Removes groups of items for as long as `fails` stays true, and returns the rest. `fails` is only called on lists
/// shorter than the last failing one. Follows Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing
/// Input" (2002), without the step that tests subsets alone.
pub fn minimise<T: Clone>(items: Vec<T>, mut fails: impl FnMut(&[T]) -> bool) -> Vec<T> {
    let mut left = items;
    if left.is_empty() || fails(&[]) {
        return Vec::new();
    }
    let mut group = left.len().div_ceil(2);
    loop {
        let mut start = 0;
        let mut is_smaller = false;
        while start < left.len() {
            let end = (start + group).min(left.len());
            let without =
                [left.get(..start), left.get(end..)].map(Option::unwrap_or_default).concat();
            if !without.is_empty() && fails(&without) {
                left = without;
                is_smaller = true;
            } else {
                start = end;
            }
        }
        if group == 1 && !is_smaller {
            return left;
        }
        group = (group / 2).max(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minimise_keeps_only_the_items_needed_to_fail() {
        let mut tests = 0;
        let left = minimise((0..100).collect(), |items: &[i32]| {
            tests += 1;
            [7, 8, 70].iter().all(|needed| items.contains(needed))
        });
        assert_eq!(left, [7, 8, 70]);
        assert!(tests < 100, "{tests} tests");
        assert_eq!(minimise(vec![1, 2], |_| true), Vec::<i32>::new());
        assert_eq!(minimise(Vec::<i32>::new(), |_| true), Vec::<i32>::new());
    }
}
