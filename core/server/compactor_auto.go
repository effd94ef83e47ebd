package server

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/limit/budget"
)

// retentionAuto is the retention setting that compacts only when the store approaches its quota,
// or the most that fits in a member's memory or on its volume.
const retentionAuto = "auto"

func isAuto(retention string) bool {
	return strings.EqualFold(strings.TrimSpace(retention), retentionAuto)
}

// startCompaction publishes the metrics about history and starts the configured compactor.
func (s *Server) startCompaction(registry prometheus.Registerer) error {
	keep, err := s.cfg.retention()
	if err != nil {
		return err
	}
	if err := registry.Register(historyCollector{s}); err != nil {
		return fmt.Errorf("cannot register the compaction metrics: %w", err)
	}
	s.insight.AnswerWith(s.answerCapacity)

	switch {
	case keep.Auto, !s.cfg.setsRetention():
		s.wg.Go(func() { s.compactUnderPressure(s.ctx) })
	case keep != Retention{}:
		s.wg.Go(func() { runCompactor(s.ctx, s.node, keep, s.log) })
	}
	if s.cfg.recordsAutoCompaction() && s.isNewCluster() && !s.cfg.managed.founding {
		// Readiness waits for this, because a restart would no longer find the cluster new.
		recorded := make(chan struct{})
		s.mounted = append(s.mounted, recorded)
		s.wg.Go(func() {
			defer close(recorded)
			s.recordAutoCompaction(s.ctx)
		})
	}
	return nil
}

// setsRetention reports whether the member has a retention of its own, which may be 0.
func (c *Config) setsRetention() bool { return strings.TrimSpace(c.AutoCompactionRetention) != "" }

// isNewCluster reports whether this member starts a cluster that has no retention of its own yet,
// because it is empty or has etcd's data.
func (s *Server) isNewCluster() bool {
	n, ok := s.node.(interface{ FromEtcd() bool })
	return s.node.Bootstrapping() || (ok && n.FromEtcd())
}

// recordsAutoCompaction reports whether a new cluster gets "auto" as its default retention.
func (c *Config) recordsAutoCompaction() bool {
	return (!c.setsRetention() || isAuto(c.AutoCompactionRetention)) && isAuto(c.InitialAutoCompactionRetention)
}

// retentionInForce returns the compaction retention that this member uses when it is the leader.
// The result is "auto", "0", a duration or a number of revisions.
func (s *Server) retentionInForce() string {
	keep, _ := s.cfg.retention() // Open has validated it
	switch {
	case keep.Period > 0:
		return keep.Period.String()
	case keep.Revisions > 0:
		return fmt.Sprintf("%d revisions", keep.Revisions)
	case keep.Auto, !s.cfg.setsRetention() && s.node.View().Settings.AutoCompaction > 0:
		return retentionAuto
	}
	return "0"
}

// compactsOnDemand reports whether the retention in force is "auto".
func (s *Server) compactsOnDemand() bool { return s.retentionInForce() == retentionAuto }

// Retention returns the effective value of the member's --auto-compaction-retention flag.
func (in *Insight) Retention() string { return in.server.retentionInForce() }

// recordAutoCompaction makes "auto" the default retention of a new cluster. It runs on the
// cluster's initial members.
//
// Only a leader may propose the setting. A follower waits for it, and takes over if the first leader
// stops before proposing it. The follower gives up if the store has been written, or if another
// member has led for longer than a stopped leader can seem to: the cluster is then no longer new.
func (s *Server) recordAutoCompaction(ctx context.Context) {
	leads := func() bool { return s.node.Leader() == s.node.ID() }
	if s.node.WaitReady(ctx) != nil || !leads() && s.node.View().KV.Rev() > 1 {
		return
	}

	body := machine.Settings{AutoCompaction: 1}.Encode()
	for followed := time.Duration(0); s.node.View().Settings.AutoCompaction == 0; {
		switch {
		case leads():
			if _, err := s.node.Propose(ctx, machine.SetSettings, body, auth.Root, 0); err == nil {
				s.log.Info("enabled automatic compaction for the new cluster: "+
					"old revisions are discarded when the store nears its quota",
					"auto-compaction-retention", retentionAuto)
				return
			}
		case followed > 3*s.cfg.ElectionTimeout:
			s.log.Warn("the new cluster keeps all history, because its leader has not stored auto as the retention",
				"remedy", "set --auto-compaction-retention auto on all members")
			return
		case s.node.Leader() != 0:
			followed += s.cfg.HeartbeatInterval
		}
		if !retry.Sleep(ctx, s.cfg.HeartbeatInterval) {
			return
		}
	}
}

// compactUnderPressure implements the "auto" retention setting. It compacts only while this member
// is the leader.
func (s *Server) compactUnderPressure(ctx context.Context) {
	// settle is the time allowed for the write that woke the loop to appear in the node's view.
	const settle = 2 * time.Millisecond
	members := newCapacities(s.node, s.storeCapacity)
	s.wg.Go(func() { members.run(ctx) })

	var grace deletionGrace
	for woken := false; ; {
		v := s.node.View()
		usage := usageOf(v)
		if usage.quota >= 0 { // a new leader is about to raise the quota to its own
			usage.quota = max(usage.quota, s.cfg.QuotaBackendBytes)
		}
		if s.compactsOnDemand() {
			var n int64
			n, grace = decideCompaction(usage, members.list(v), v.KV.HistoryBytesAt, grace)
			if n > 0 && s.node.Leader() == s.node.ID() {
				if !compactTo(ctx, s.node, v.KV.RevisionReleasing(n), s.log) && !retry.Sleep(ctx, time.Second) {
					return
				}
			}
		}

		// While the store is large, also poll with a timer. Writes normally wake this loop, but a full
		// store rejects them. Without the timer, a member that becomes the leader of a full store
		// would never compact.
		var again <-chan time.Time
		if woken || usage.used > budget.MinStoreCapacity || (usage.quota >= 0 && usage.used > usage.quota/2) {
			again = time.After(time.Second)
		}
		select {
		case <-s.cfg.filling:
			woken = retry.Sleep(ctx, settle)
		case <-again:
			woken = false
		case <-ctx.Done():
			return
		}
	}
}

var (
	historyBytesDesc = prometheus.NewDesc("muster_mvcc_history_bytes",
		"Bytes of the quota that a compaction at the current revision would release.", nil, nil)
	retentionDesc = prometheus.NewDesc("muster_server_auto_compaction",
		"Always 1. The retention label is the auto-compaction retention that this member uses when it is the leader; 0 keeps all revisions.", []string{"retention"}, nil)
)

// historyCollector exports the size of the store's history and the retention setting as metrics.
type historyCollector struct{ s *Server }

func (historyCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- historyBytesDesc
	ch <- retentionDesc
}

func (c historyCollector) Collect(ch chan<- prometheus.Metric) {
	ch <- prometheus.MustNewConstMetric(historyBytesDesc, prometheus.GaugeValue, float64(c.s.node.View().KV.HistoryBytes()))
	ch <- prometheus.MustNewConstMetric(retentionDesc, prometheus.GaugeValue, 1, c.s.retentionInForce())
}
