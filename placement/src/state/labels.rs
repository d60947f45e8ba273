//! Commands for the locations of stores: their labels, and the isolation level of replicas.

use std::collections::{BTreeMap, BTreeSet};

use tinykv_replica::StoreId;

use super::levels::{Level, check_value};
use super::records::StoreRecord;
use super::rows::RowChange;
use super::settings::Settings;
use super::{Refusal, Reply, State};

impl State {
    /// Sets a store's labels. An empty value removes a label, and unlisted labels are kept.
    pub(super) fn set_labels(
        &mut self,
        id: StoreId,
        labels: &BTreeMap<String, String>,
        changes: &mut Vec<RowChange>,
    ) -> Result<Reply, Refusal> {
        self.check_present(id)?;
        self.check_labels(labels.iter())?;
        let store = self.stores.get_mut(&id).expect("it is present");
        let before = store.labels.clone();
        for (level, value) in labels {
            if value.is_empty() {
                store.labels.remove(level)
            } else {
                store.labels.insert(level.clone(), value.clone())
            };
        }
        if store.labels != before {
            changes.push(RowChange::put_store(store));
        }
        Ok(Reply::Done)
    }

    /// Merges the labels that a store reports at startup with its stored ones. New or changed
    /// labels must name known levels. Stored labels that it does not report are kept.
    pub(super) fn merge_labels(&self, store: &mut StoreRecord) -> Result<(), Refusal> {
        let known = self.stores.get(&store.id).map(|known| &known.labels);
        let is_news =
            |(level, value): &(&String, &String)| known.and_then(|k| k.get(*level)) != Some(*value);
        self.check_labels(store.labels.iter().filter(is_news))?;
        for (level, value) in known.into_iter().flatten() {
            let had = store.labels.entry(level.clone());
            had.or_insert_with(|| value.clone());
        }
        Ok(())
    }

    pub(super) fn check_labels<'a>(
        &self,
        labels: impl Iterator<Item = (&'a String, &'a String)>,
    ) -> Result<(), Refusal> {
        for (level, value) in labels {
            if !self.settings.location_labels.contains(level) {
                return Err(Refusal::UnknownLevel {
                    level: level.clone(),
                    levels: self.settings.location_labels.to_string(),
                });
            }
            check_value(value).map_err(|what| Refusal::OutOfRange { what })?;
        }
        Ok(())
    }

    /// Checks that the serving stores span enough failure domains for a new isolation level.
    pub(super) fn check_isolation(&self, settings: &Settings) -> Result<(), Refusal> {
        let Some(level) = settings.isolation_level else {
            return Ok(());
        };
        if self.settings.isolation_level == Some(level) {
            return Ok(());
        }
        let domains = count_domains(self.labelled_stores().iter(), settings, level);
        let wanted = self.replicas_wanted() as usize;
        if domains < wanted {
            return Err(Refusal::BadSettings {
                what: format!(
                    "isolation_level {level} needs stores in {wanted} locations at that level, \
                     but their labels name only {domains}: label them with `store label` first"
                ),
            });
        }
        Ok(())
    }
}

/// Counts the locations of the stores down to `level`. A store that lacks one of those labels has none.
pub(super) fn count_domains<'a>(
    stores: impl Iterator<Item = &'a StoreRecord>,
    settings: &Settings,
    level: Level,
) -> usize {
    let domains = stores.filter_map(|store| {
        let above = settings.location_labels.iter();
        let narrowest = above.take_while(|other| *other != level).chain([level]);
        let domain = narrowest.map(|level| store.labels.get(level.name()));
        domain.collect::<Option<Vec<_>>>()
    });
    BTreeSet::from_iter(domains).len()
}
