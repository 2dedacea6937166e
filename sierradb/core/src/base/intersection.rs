//! Finds items that two lists have in common. It sorts to avoid quadratic time, since a transaction may have 65,535
//! events.

pub(crate) fn smallest_common<T: Ord>(
    items: impl Iterator<Item = T>,
    others: impl Iterator<Item = T>,
) -> Option<T> {
    let mut others: Vec<T> = others.collect();
    others.sort_unstable();
    items.filter(|item| others.binary_search(item).is_ok()).min()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::cmp::Ordering;

    use super::*;

    /// The maximum number of events in a transaction.
    const MANY: u32 = 65_535;

    /// A number that counts comparisons in a shared cell.
    #[derive(Clone, Copy)]
    struct Counted<'a>(u32, &'a Cell<u64>);

    impl Ord for Counted<'_> {
        fn cmp(&self, other: &Self) -> Ordering {
            self.1.set(self.1.get() + 1);
            self.0.cmp(&other.0)
        }
    }

    impl PartialOrd for Counted<'_> {
        fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
            Some(self.cmp(other))
        }
    }

    impl PartialEq for Counted<'_> {
        fn eq(&self, other: &Self) -> bool {
            self.cmp(other) == Ordering::Equal
        }
    }

    impl Eq for Counted<'_> {}

    /// Yields the numbers below `MANY` in shuffled order.
    fn scattered(compared: &Cell<u64>) -> impl Iterator<Item = Counted<'_>> {
        (0..MANY).map(move |nth| Counted(nth.wrapping_mul(7_919) % MANY, compared))
    }

    #[test]
    fn least_shared_makes_a_subquadratic_number_of_comparisons() {
        let compared = Cell::new(0);
        let least =
            smallest_common(scattered(&compared), scattered(&compared).filter(|it| it.0 > 9));
        assert_eq!(least.map(|it| it.0), Some(10));
        assert!(compared.get() < 100 * u64::from(MANY), "{} comparisons", compared.get());
    }

    #[test]
    fn disjoint_lists_have_no_shared_item() {
        assert_eq!(smallest_common([1, 3].into_iter(), [2, 4].into_iter()), None);
    }
}
