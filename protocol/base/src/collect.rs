//! Collects iterators into B-trees by inserting.
//!
//! The standard `collect` sorts its items first, and so compiles a copy of the whole sort for each
//! type of item. Those copies cost more build time and space than they save on small collections.

use std::collections::{BTreeMap, BTreeSet};

/// Replacements for `collect` where the result is a [`BTreeSet`] or a [`BTreeMap`].
pub trait CollectTree: IntoIterator + Sized {
    /// Collects the items into a set.
    fn collect_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        let mut set = BTreeSet::new();
        for item in self {
            set.insert(item);
        }
        set
    }

    /// Collects the pairs into a map. As with `collect`, the last value of a key wins.
    fn collect_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: IntoIterator<Item = (K, V)>,
    {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }
}

impl<I: IntoIterator> CollectTree for I {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_equal_those_of_collect() {
        let pairs = [(2, 'a'), (1, 'b'), (2, 'c'), (1, 'b')];
        assert_eq!(pairs.collect_map(), pairs.into_iter().collect());
        assert_eq!(pairs.collect_set(), pairs.into_iter().collect());
    }
}
