package cli

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

// A metricSection is a heading of the reference, and the names under it.
type metricSection struct{ title, prefixes, intro string }

// metricSections lists the headings in order. A metric belongs to the longest prefix of its name.
var metricSections = []metricSection{
	{"Members", "server_ cluster_ disk_ leases_ mvcc_ problems watch_", "Every member exports these."},
	{
		"Services and problems", "service_ problem scrape_",
		"These depend on the scrape's [credentials](../operate/alerts.md#alerts-that-name-the-service).",
	},
	{
		"Queues, topics and locks", "queue_ topic_ lock_ names_",
		"These cover what the scraper [may read](../operate/alerts.md#alerts-for-queues-topics-and-locks).",
	},
	{"Prefix quotas", "quota_", `Members export these for each [quota](../operate/quotas.md).
If the scraper may not read the prefix, the label is "(hidden N)", for the Nth of all quotas.`},
	{"Enrollment", "enrollment", "Members export these once they have counted something."},
	{"Followers", "follow_", `Members export these about the clients that follow a part of the registry, such as agents with "--follow=used".`},
	{"Links", "link_", `Members export these for each replica that a [link](../operate/links.md) writes. The label "dc" names the remote data centre.
The label "copy" is "registry", or "keys" followed by a space and the local prefix.`},
	{"DNS", "dns_", `Members, agents and "muster dns" export these while they serve DNS.`},
	{"Agent", "agent_", `Agents export these. "muster dns" and "muster registrar" export those that apply to them.`},
	{"The agent's etcd endpoint", "agent_etcd_", `Agents with "--etcd-listen" and "muster grpc-proxy" export these.`},
	{"Memory budget", "budget_", `Members and agents export these. The label "part" is "answers" for responses, or "requests".`},
	{
		"Certificates", "certificate_",
		"Members, agents, registrars, DNS servers, gRPC proxies, links and backup processes export these.",
	},
	{"Backup process", "backup_", `"muster backup run" exports these.`},
}

func TestMetricsReference(t *testing.T) {
	metrics, rows := findMetrics(t), map[string][][]string{}
	for _, name := range slices.Sorted(maps.Keys(metrics)) {
		m, title, longest := metrics[name], "", 0
		for _, s := range metricSections {
			for prefix := range strings.FieldsSeq(s.prefixes) {
				if strings.HasPrefix(name, "muster_"+prefix) && len(prefix) > longest {
					title, longest = s.title, len(prefix)
				}
			}
		}
		if title == "" {
			t.Errorf("%s is in no section: add its prefix to metricSections", name)
		}
		labels := strings.ReplaceAll(code(strings.Join(m.labels, " ")), " ", "`, `")
		rows[title] = append(rows[title], []string{code(name), m.kind, labels, markdown(m.help)})
	}
	var b strings.Builder
	b.WriteString(prose(`# Metrics

This page lists Muster's own Prometheus metrics. Members also export [etcd's metrics](etcd-api.md). [Alerts](../operate/alerts.md) says what to watch.

A member serves "/metrics" on its client URLs and on "--listen-metrics-urls". An agent serves it on "--http-listen" and "--metrics-listen".
"muster grpc-proxy" serves it on "--listen-addr" and "--metrics-addr", and the other daemons on "--metrics-listen".`))
	for _, s := range metricSections {
		b.WriteString(prose("## " + s.title + "\n\n" + s.intro))
		writeTable(&b, []string{"Metric", "Type", "Labels", "Description"}, rows[s.title])
	}
	checkReference(t, "metrics.md", b.String())
}

// checkScrapedMetrics compares the metrics of running programs with those found in the source. Each
// key of scraped is "NAME" with the type as its value, or "NAME LABEL", after an optional "PROGRAM: ".
func checkScrapedMetrics(t *testing.T, scraped map[string]string) {
	metrics := findMetrics(t)
	for key, kind := range scraped {
		if _, rest, ok := strings.Cut(key, ": "); ok {
			key = rest
		}
		name, label, isLabel := strings.Cut(key, " ")
		if m := metrics[name]; strings.HasPrefix(name, "muster_") && (isLabel && !slices.Contains(m.labels, label) || !isLabel && m.kind != kind) {
			t.Errorf("a program exports the %s %q, but the reference has %+v", kind, key, m)
		}
	}
}
