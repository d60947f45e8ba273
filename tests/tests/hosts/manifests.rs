//! The Helm chart and the compose file. `lab hosts pods` also updates and scales the chart.

use std::path::Path;

use tinykv_harness::manifests::{self, Outcome};

use super::*;

fn run(scenario: impl AsyncFnOnce(&Path, &mut Network) -> Outcome + Send) {
    if let Some(reason) = manifests::missing_requirement() {
        return tinykv_harness::skip("manifests", &reason);
    }
    network::within("manifests", |network| {
        within_limit(async {
            scenario(binary(), network)
                .await
                .map_err(|it| it.to_string())
        });
    });
}

#[test]
fn the_pods_of_the_chart_form_a_cluster_with_tls() {
    run(manifests::install_with_tls);
}

#[test]
fn the_services_of_the_compose_file_form_a_cluster() {
    run(manifests::compose);
}
