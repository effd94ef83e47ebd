package problem

import (
	"cmp"
	"net/url"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

// The troubles, as named by package doctor, that are not warnings about the cluster.
var (
	criticalTroubles = []string{
		"no_quorum", "no_leader", "corrupt", "diverged", "two_clusters", "two_clusters_member", "two_clusters_endpoint",
		"no_space", "no_space_auto", "full_disk", "certificate_expired", "managed_expired",
	}
	quotaTroubles = []string{"no_space", "no_space_auto", "quota", "quota_live", "quota_history"}
)

// StoreQuotaID is the ID of the problem that the whole store is full or nearly full.
const StoreQuotaID = string(Quota) + "/store"

func (t *Trouble) name() string { return strings.TrimPrefix(t.Problem.Kind, "trouble.") }

func (e *evaluation) checkCluster() {
	has := func(names ...string) bool {
		return slices.ContainsFunc(e.Troubles, func(t Trouble) bool { return slices.Contains(names, t.name()) })
	}
	noQuorum, full := has("no_quorum"), has("no_space", "no_space_auto")
	for _, t := range e.Troubles {
		name, args := t.name(), t.Problem.Args
		if noQuorum && (name == "down" || name == "starting" || name == "frozen") || full && strings.HasPrefix(name, "quota") {
			continue // the lost quorum names the members, and the alarm covers the store's size
		}
		kind, severity, subject := Cluster, SeverityOf(t.Trouble), name
		if name == "starting" {
			subject = "down" // a member's outage keeps its ID until the member is back
		}
		if name == "two_clusters_member" {
			subject = "two_clusters" // as the other cluster names it
		}
		if name == "uncompacted" || strings.HasPrefix(name, "memory_") {
			subject = "memory" // a shortage keeps its ID when it worsens or its cause changes
		}
		if slices.Contains(quotaTroubles, name) {
			kind, subject = Quota, "store"
		}
		for _, part := range []string{args["member"], cmp.Or(args["url"], args["endpoint"])} {
			if part != "" {
				subject += "/" + url.PathEscape(part)
			}
		}
		if name == "suspects" {
			e.massExpiry, e.suspects = t.Since, &t
			continue
		}
		e.add(kind, severity, subject, func() Problem {
			return Problem{
				Start: t.Start, Member: args["member"], Problem: t.Problem, Cause: troubleCause(name), Remedy: t.Remedy,
			}
		})
	}
}

// troubleCause returns the observation from which a trouble was concluded.
func troubleCause(name string) phrase.Phrase {
	switch name {
	case "no_quorum", "no_leader", "down", "silent", "peer_url", "never_started", "suspects", "versions",
		"two_clusters_member":
		return phrase.New("cause." + name)
	case "frozen":
		return phrase.New("cause.silent")
	case "corrupt", "diverged":
		return phrase.New("cause.hashes")
	case "quota", "quota_live", "quota_history", "no_space", "no_space_auto":
		return phrase.New("cause.store_size")
	}
	return phrase.New("cause.member_report")
}

// SeverityOf returns the severity of a trouble of the cluster.
func SeverityOf(t doctor.Trouble) Severity {
	if slices.Contains(criticalTroubles, strings.TrimPrefix(t.Problem.Kind, "trouble.")) {
		return Critical
	}
	return Warning
}
