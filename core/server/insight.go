package server

import (
	"context"
	"crypto/x509"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/ops"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/core/reqstats"
)

// Insight gives a mounted part read access to the member's state and bookkeeping. It checks no permissions: the part must hold
// everything that it passes on against Permit.
type Insight struct {
	Journal journal.Journal

	server  *Server
	syncs   prometheus.Observer
	answers atomic.Pointer[func([]byte) []byte]
}

// Insight returns the member's.
func (p InProcess) Insight() *Insight { return p.insight }

// attach has the node that is about to be opened keep the journal and pass on its peers' questions.
func (in *Insight) attach(s *Server, nc *node.Config, instruments *ops.Instruments) {
	in.server, in.syncs = s, instruments.WALFsync
	nc.Journal = &in.Journal
	nc.Answer = func(question []byte) []byte {
		if answer := in.answers.Load(); answer != nil {
			return (*answer)(question)
		}
		return nil
	}
}

// AnswerWith sets what answers other members' Node.Query. Until then they get an empty answer.
func (in *Insight) AnswerWith(answer func(question []byte) []byte) { in.answers.Store(&answer) }

// Node is the member.
func (in *Insight) Node() Node { return in.server.node }

// Permit says what the caller of a request may do by a view, as it is decided for a range.
func (in *Insight) Permit(ctx context.Context, v *machine.View) (machine.Permit, error) {
	return in.server.rpc.Permit(ctx, v)
}

// Load is rpc.Server.Load.
func (in *Insight) Load() (reqstats.Tally, time.Duration) { return in.server.rpc.Load() }

// Requests is rpc.Server.Requests.
func (in *Insight) Requests() float64 { return in.server.rpc.Requests() }

// Syncs returns how often the log has been synced, and how many seconds that took in all.
func (in *Insight) Syncs() (count uint64, seconds float64) {
	var sample dto.Metric
	if m, ok := in.syncs.(prometheus.Metric); !ok || m.Write(&sample) != nil {
		return 0, 0
	}
	return sample.GetHistogram().GetSampleCount(), sample.GetHistogram().GetSampleSum()
}

// Disk returns the free and the total bytes of the data directory's file system, or zeros.
func (in *Insight) Disk() (free, size int64) { return ops.Disk(in.server.cfg.DataDir) }

// Certificates returns the certificates that the member presents to clients and to peers, each under one of its URLs.
func (in *Insight) Certificates() map[string]*x509.Certificate {
	s, found := in.server, map[string]*x509.Certificate{}
	add := func(id *pki.Identity, urls []string) {
		if i := slices.IndexFunc(urls, secure); id != nil && i >= 0 {
			found[urls[i]] = id.Leaf()
		}
	}
	add(s.ids.client, s.cfg.AdvertiseClientURLs)
	add(s.ids.peer, s.cfg.InitialAdvertisePeerURLs)
	return found
}
