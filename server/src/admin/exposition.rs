//! Formats metrics for `mntr`, the `monitor` command and Prometheus.

use std::borrow::Cow;
use std::fmt::{self, Write};

use super::gauges::{self, quotas};
use crate::pipeline::Service;
use crate::pipeline::monitoring::metrics::{Metric, Number, Value};

/// Returns every value under the name used by `mntr` (without the `zk_` prefix) and by the
/// `monitor` command.
pub(crate) fn flat(service: &Service) -> Vec<(String, Number)> {
    let mut numbers = Vec::new();
    for metric in all(service) {
        let Metric { name, value, .. } = metric;
        let key = metric.label.iter().map(|(_, value)| format!("{value}_"));
        let labelled = || key.chain([name.to_owned()]).collect();
        let summary = match value {
            Value::Gauge(number) => {
                numbers.push((labelled(), number));
                continue;
            }
            Value::Counter(count) => {
                numbers.push((labelled(), count.into()));
                continue;
            }
            Value::Summary(summary) | Value::Distribution(summary) => summary,
        };
        numbers.extend([
            (format!("avg_{name}"), Number::rounded(summary.average())),
            (format!("min_{name}"), summary.min().into()),
            (format!("max_{name}"), summary.max().into()),
            (format!("cnt_{name}"), summary.count().into()),
            (format!("sum_{name}"), summary.total().into()),
        ]);
        if let Value::Distribution(_) = value {
            let recent = summary.recent(service.now());
            for (label, share) in [("p50", 0.5), ("p95", 0.95), ("p99", 0.99), ("p999", 0.999)] {
                let quantile = recent.quantile(share).unwrap_or(0);
                numbers.push((format!("{label}_{name}"), quantile.into()));
            }
        }
    }
    numbers
}

/// Returns the metrics whose name is `wanted`, in Prometheus text format 0.0.4. Gauges are omitted
/// while the server is not serving requests.
pub(crate) fn prometheus(service: &Service, wanted: impl Fn(&str) -> bool) -> String {
    let mut out = String::new();
    let metrics: Vec<_> = all(service).chain(gauges::of_process(service)).collect();
    let names = metrics.iter().map(|one| (Cow::Borrowed(one.name), one));
    let new_names = metrics
        .iter()
        .filter_map(|one| Some((one.new_name()?, one)));
    let mut described = Cow::Borrowed("");
    for (name, metric) in names.chain(new_names).filter(|(name, _)| wanted(name)) {
        // Writing to a `String` cannot fail.
        if name != described {
            let _ = describe(&name, metric, &mut out);
        }
        let _ = expose(&name, metric, service.now(), &mut out);
        described = name;
    }
    out
}

/// Like [`prometheus`], but with a prefix on every name, and without the metrics of the process.
pub(crate) fn prefixed(service: &Service, prefix: &str) -> String {
    let mut out = String::new();
    let mut described = String::new();
    for metric in all(service) {
        let name = format!("{prefix}{}", metric.name);
        // Writing to a `String` cannot fail.
        if name != described {
            let _ = describe(&name, &metric, &mut out);
        }
        let _ = expose(&name, &metric, service.now(), &mut out);
        described = name;
    }
    out
}

fn all(service: &Service) -> impl Iterator<Item = Metric<'_>> {
    let gauges = gauges::of_service(service).into_iter();
    let gauges = gauges.chain(gauges::certificate(service));
    let quotas = if service.is_open() {
        quotas::all(service)
    } else {
        Vec::new()
    };
    let metrics = &service.telemetry.metrics;
    let counted = metrics.all().chain([metrics.all_requests()]);
    gauges.chain(counted).chain(quotas)
}

/// Writes a metric's `HELP` and `TYPE` lines.
fn describe(name: &str, metric: &Metric<'_>, out: &mut String) -> fmt::Result {
    let help = metric.help.trim_start();
    let kind = match metric.value {
        // Counters maintained by the operating system are sampled like gauges.
        Value::Gauge(_) if name.ends_with("_total") => "counter",
        Value::Gauge(_) => "gauge",
        Value::Counter(_) => "counter",
        Value::Summary(_) | Value::Distribution(_) => "summary",
    };
    writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}")
}

fn expose(name: &str, metric: &Metric<'_>, now: u64, out: &mut String) -> fmt::Result {
    let label = metric.label.as_ref().map(|(key, value)| {
        let value = value.replace('\\', "\\\\").replace('"', "\\\"");
        let value = value.replace('\n', "\\n");
        format!("{{{key}=\"{value}\",}}")
    });
    let label = label.unwrap_or_default();
    match metric.value {
        Value::Gauge(number) => writeln!(out, "{name}{label} {:?}", number.to_float()),
        Value::Counter(count) => writeln!(out, "{name}{label} {:?}", count as f64),
        Value::Summary(summary) | Value::Distribution(summary) => {
            let quantiles: &[f64] = match metric.value {
                // Older ZooKeeper versions report 0.9, newer ones 0.95.
                Value::Distribution(_) => &[0.5, 0.9, 0.95, 0.99],
                _ => &[0.5],
            };
            let recent = summary.recent(now);
            for share in quantiles {
                let value = recent
                    .quantile(*share)
                    .map_or(f64::NAN, |value| value as f64);
                writeln!(out, "{name}{{quantile=\"{share}\",}} {value:?}")?;
            }
            let count = summary.count() as f64;
            let sum = summary.total() as f64;
            writeln!(out, "{name}_count {count:?}\n{name}_sum {sum:?}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pipeline::Summary;

    #[test]
    fn prometheus_label_cannot_forge_a_sample() {
        let metric = Metric {
            name: "quota",
            help: "",
            label: Some(("key", Cow::Borrowed("a\\\"} 1\nup"))),
            value: Value::Counter(2),
        };
        let mut out = String::new();
        expose("quota", &metric, 0, &mut out).unwrap();
        assert_eq!(out.trim_end(), r#"quota{key="a\\\"} 1\nup",} 2.0"#);
    }

    #[test]
    fn prometheus_format_matches_zookeeper() {
        let summary = Summary::default();
        let mut out = String::new();
        let mut show = |name, value| {
            let help = " What it is.";
            let label = None;
            let metric = Metric {
                name,
                help,
                label,
                value,
            };
            describe(name, &metric, &mut out).unwrap();
            expose(name, &metric, 0, &mut out).unwrap();
        };
        show("gauge", Value::Gauge(Number::Integer(-1)));
        show("empty", Value::Summary(&summary));
        summary.add(3, 2);
        show("full", Value::Distribution(&summary));
        let lines = [
            "# HELP gauge What it is.",
            "# TYPE gauge gauge",
            "gauge -1.0",
            "# HELP empty What it is.",
            "# TYPE empty summary",
            "empty{quantile=\"0.5\",} NaN",
            "empty_count 0.0",
            "empty_sum 0.0",
            "# HELP full What it is.",
            "# TYPE full summary",
            "full{quantile=\"0.5\",} 3.0",
            "full{quantile=\"0.9\",} 3.0",
            "full{quantile=\"0.95\",} 3.0",
            "full{quantile=\"0.99\",} 3.0",
            "full_count 2.0",
            "full_sum 6.0",
        ];
        assert_eq!(out.lines().collect::<Vec<_>>(), lines);
    }
}
