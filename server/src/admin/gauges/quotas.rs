//! Quota metrics, with one value per namespace (top-level znode) that contains quotas.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::pipeline::Service;
use crate::pipeline::monitoring::metrics::{Metric, Value};
use crate::tree::{Limit, QuotaNumbers, namespace};

/// The names and help texts of the limit and usage metrics.
const METRICS: [(&str, &str); 4] = [
    (
        "quota_count_limit_per_namespace",
        "Quota limit on the number of znodes, per top-level znode; -1 for no limit.",
    ),
    (
        "quota_bytes_limit_per_namespace",
        "Quota limit in bytes, per top-level znode; -1 for no limit.",
    ),
    (
        "quota_count_usage_per_namespace",
        "Number of znodes counted against quotas, per top-level znode.",
    ),
    (
        "quota_bytes_usage_per_namespace",
        "Bytes counted against quotas, per top-level znode.",
    ),
];

/// Returns the metrics of all quotas, sorted by name.
pub(crate) fn all(service: &Service) -> Vec<Metric<'static>> {
    let targets: Vec<String> = service.tree().quotas().map(str::to_owned).collect();
    let mut sums: BTreeMap<&str, [i64; 4]> = BTreeMap::new();
    for target in &targets {
        // Lock the tree once per quota, so that transactions can be applied in between.
        let Some(numbers) = service.tree().quota(target) else {
            continue;
        };
        let sums = sums.entry(namespace(target)).or_default();
        for (sum, number) in sums.iter_mut().zip(numbers_of(&numbers)) {
            *sum = sum.saturating_add(number);
        }
    }
    let mut metrics = Vec::new();
    for (index, (name, help)) in METRICS.into_iter().enumerate() {
        for (key, sums) in &sums {
            let value = Value::Gauge(sums[index].into());
            metrics.push(metric(name, help, (*key).to_owned(), value));
        }
    }
    let refusals = service.telemetry.quota_refusals.get().into_iter();
    metrics.extend(refusals.map(|(key, count)| {
        let name = "quota_exceeded_error_per_namespace";
        let help = "Writes rejected by quotas, per top-level znode.";
        metric(name, help, key, Value::Counter(count))
    }));
    metrics
}

fn metric(
    name: &'static str,
    help: &'static str,
    key: String,
    value: Value<'static>,
) -> Metric<'static> {
    let label = Some(("key", Cow::Owned(key)));
    Metric {
        name,
        help,
        label,
        value,
    }
}

/// Returns the numbers of a quota in the order of [`METRICS`].
fn numbers_of((limits, usage): &(QuotaNumbers, QuotaNumbers)) -> [i64; 4] {
    let number = |limit| match limit {
        Some(Limit::Soft(most) | Limit::Hard(most)) => most,
        None => -1,
    };
    [
        number(limits.count_limit()),
        number(limits.bytes_limit()),
        usage.count,
        usage.bytes,
    ]
}
