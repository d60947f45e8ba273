//! The table of zones and links in `status`.

use tinykv_console::output::{self, Output};
use tinykv_placement::network::Network;

pub(crate) fn print(network: &Network) {
    let header = [
        "store",
        "zone",
        "round trips",
        "cannot reach",
        "elections",
        "lag",
    ];
    output::list(Output::Table, &network.stores, &header, |store| {
        let times = || store.round_trips_us.values().map(|us| *us as f64 / 1e3);
        let range = times().reduce(f64::min).zip(times().reduce(f64::max));
        let broken = store.broken_links.iter().map(u64::to_string);
        let cells = [
            Some(store.id.to_string()),
            store.zone.clone(),
            range.map(|(least, most)| format!("{least:.1} to {most:.1} ms")),
            broken.reduce(|list, next| format!("{list},{next}")),
            store.elections.map(|count| count.to_string()),
            Some(output::format_size(store.lag_bytes)),
        ];
        cells
            .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
            .into()
    });
}
