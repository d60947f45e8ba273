//! The counters on the `/metrics` pages of several processes.

use std::fmt::Debug;
use std::ops::RangeBounds;
use std::time::Duration;

use tokio::time::{Instant, interval};

use crate::{Cluster, http};

/// The timeout and the polling interval of [`Cluster::until_metric`].
const LIMIT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The metrics of several processes, each with the time at which it was fetched.
#[derive(Debug)]
pub struct Counters(Vec<(Instant, String)>);

impl Counters {
    /// Fetches the metrics of the processes at `addresses`.
    ///
    /// # Errors
    /// A process does not respond.
    pub async fn fetch(addresses: &[String]) -> Result<Counters, String> {
        let mut pages = Vec::new();
        for address in addresses {
            let page = http::get(address, "/metrics").await?;
            pages.push((Instant::now(), page));
        }
        Ok(Counters(pages))
    }

    /// Returns a metric's value, summed over processes and labels, or `None` if a process does not
    /// export it.
    pub fn total(&self, name: &str) -> Option<f64> {
        self.0.iter().map(|(_, page)| sum(page, name)).sum()
    }

    /// Returns a counter's growth per second since `before`, summed over processes and labels, or
    /// `None` if a process does not export it.
    pub fn rate_since(&self, before: &Counters, name: &str) -> Option<f64> {
        let pages = self.0.iter().zip(&before.0);
        let rates = pages.map(|((now, page), (then, old_page))| {
            let growth = sum(page, name)? - sum(old_page, name)?;
            Some(growth / (*now - *then).as_secs_f64())
        });
        rates.sum()
    }
}

impl Cluster {
    /// Returns the value of an integer metric, summed over stores and labels.
    ///
    /// # Errors
    /// A store does not respond, or does not export the metric.
    pub async fn metric(&self, name: &str) -> Result<u64, String> {
        let total = Counters::fetch(&self.stores()).await?.total(name);
        Ok(total.ok_or(format!("a store does not export {name}"))? as u64)
    }

    /// Waits until [`Cluster::metric`] is in a range, and returns its value.
    ///
    /// # Errors
    /// That does not happen within a minute.
    pub async fn until_metric(
        &self,
        name: &str,
        wanted: impl RangeBounds<u64> + Debug,
    ) -> Result<u64, String> {
        let (deadline, mut look) = (Instant::now() + LIMIT, interval(POLL_INTERVAL));
        loop {
            look.tick().await;
            match self.metric(name).await {
                Ok(value) if wanted.contains(&value) => return Ok(value),
                _ if Instant::now() < deadline => {}
                last => return Err(format!("{name} is {}, not in {wanted:?}", last?)),
            }
        }
    }
}

/// Sums the samples that have exactly this name, with any labels.
fn sum(page: &str, name: &str) -> Option<f64> {
    let samples = page.lines().filter_map(|line| line.strip_prefix(name));
    let samples = samples.filter(|rest| rest.starts_with([' ', '{']));
    let values = samples.filter_map(|rest| rest.rsplit_once(' ')?.1.parse::<f64>().ok());
    values.reduce(|sum, value| sum + value)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Counters, Instant, sum};

    #[test]
    fn samples_are_found_by_their_whole_name() {
        let page = "# HELP a b\na{x=\"1 2\"} 3\na{x=\"2\"} 2.5\nab 1\n";
        assert_eq!(sum(page, "a"), Some(5.5));
        assert_eq!(sum(page, "ab"), Some(1.0));
        assert_eq!(sum(page, "b"), None);
    }

    #[test]
    fn a_rate_needs_the_counter_of_every_process() {
        let start = Instant::now();
        let page = |second, text: &str| (start + Duration::from_secs(second), text.to_owned());
        let before = Counters(vec![page(0, "a 10\nb 1"), page(1, "a 0")]);
        let after = Counters(vec![page(2, "a 30\nb 2"), page(5, "a 4")]);
        assert_eq!(after.rate_since(&before, "a"), Some(11.0));
        assert_eq!(after.rate_since(&before, "b"), None);
    }
}
