package server

import (
	"cmp"
	"context"
	"crypto/x509"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/core/issuer"
	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/ops"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/core/reqstats"
	"github.com/musterhq/muster/internal/identity/certmetric"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// Insight gives a mounted component read access to the member's state and statistics. It checks no
// permissions: the component must use Permit to check that a caller may see what it returns.
type Insight struct {
	Journal journal.Journal
	History *history.Log

	server *Server
	syncs  prometheus.Observer
	issuer atomic.Pointer[issuer.Issuer]

	named       atomic.Pointer[func(context.Context) []*dto.MetricFamily]
	onSuccessor atomic.Pointer[func(context.Context, string)]

	mu      sync.Mutex // guards answers
	answers []func([]byte) []byte
}

// Insight returns the member's Insight.
func (p InProcess) Insight() *Insight { return p.insight }

// attach configures the node to record events in the journal and to forward queries from peers. It
// must be called before the node is opened.
func (in *Insight) attach(s *Server, nc *node.Config, instruments *ops.Instruments) {
	in.server, in.syncs = s, instruments.WALFsync
	in.History = history.New(cmp.Or(s.cfg.HistoryRetention, history.DefaultRetention), s.log)
	in.Journal.OnAttribute = in.History.Attribute
	nc.Journal, nc.SkipAuthor = &in.Journal, s.cfg.SkipAuthor
	nc.Recorder = &node.Recorder{
		Log: in.History, Prefixes: s.cfg.HistoryKeys,
		DescribeKey: s.cfg.DescribeKey, DescribeChanges: s.cfg.DescribeChanges,
	}
	nc.Replacing = func(ctx context.Context, name string) error {
		if i := in.issuer.Load(); i != nil {
			return i.Replacing(ctx, name)
		}
		return errNoEnrollmentYet
	}
	nc.Answer = func(question []byte) []byte {
		if i := in.issuer.Load(); i != nil {
			if reply, mine := i.Answer(question); mine {
				return reply
			}
		}
		in.mu.Lock()
		answers := in.answers
		in.mu.Unlock()
		for _, answer := range answers {
			if reply := answer(question); reply != nil {
				return reply
			}
		}
		return nil
	}
}

// AnswerWith adds a handler for Node.Query calls from other members. A handler returns nil for a
// question that it does not know. If all do, the call receives an empty response.
func (in *Insight) AnswerWith(answer func(question []byte) []byte) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.answers = append(in.answers, answer)
}

// OnSuccessor sets the function for [issuer.Config.OnSuccessor].
func (in *Insight) OnSuccessor(f func(ctx context.Context, user string)) { in.onSuccessor.Store(&f) }

func (in *Insight) noteSuccessor(ctx context.Context, user string) {
	if f := in.onSuccessor.Load(); f != nil {
		(*f)(ctx, user)
	}
}

// Node returns the member's node.
func (in *Insight) Node() Node { return in.server.node }

// ExcusesSilence reports whether the member is so overloaded that a host's silence proves nothing.
func (in *Insight) ExcusesSilence() bool { return in.server.node.Overload().ExcusesSilence }

// Permit returns the permissions that the caller in ctx has in view v. A range request is checked
// against the same permissions.
func (in *Insight) Permit(ctx context.Context, v *machine.View) (machine.Permit, error) {
	return in.server.rpc.Permit(ctx, v)
}

// LogInReadOnly checks a password against the users that the member last knew, for the client of
// the HTTP request in ctx. It returns a token that only this member accepts, and only for reading.
func (in *Insight) LogInReadOnly(ctx context.Context, name, password string) (string, error) {
	return in.server.lastKnown.LogIn(ctx, authn.Attempt{Name: name, Password: password, From: access.Remote(ctx)})
}

// Load returns the member's request statistics; see [v3rpc.Server.Load].
func (in *Insight) Load() (reqstats.Tally, time.Duration) { return in.server.rpc.Load() }

// Requests returns the member's request count; see [v3rpc.Server.Requests].
func (in *Insight) Requests() float64 { return in.server.rpc.Requests() }

// Syncs returns the number of log syncs and their total duration in seconds.
func (in *Insight) Syncs() (count uint64, seconds float64) {
	var sample dto.Metric
	if m, ok := in.syncs.(prometheus.Metric); !ok || m.Write(&sample) != nil {
		return 0, 0
	}
	return sample.GetHistogram().GetSampleCount(), sample.GetHistogram().GetSampleSum()
}

// Disk returns the free and the total bytes of the data directory's file system, or zeros.
func (in *Insight) Disk() (free, size int64) { return ops.Disk(in.server.cfg.DataDir) }

// Certificates returns the certificates that the member presents to clients and to peers. Each is
// keyed by an advertised URL at which it is served.
func (in *Insight) Certificates() map[string]*x509.Certificate {
	s, found := in.server, map[string]*x509.Certificate{}
	add := func(id *pki.Identity, urls []string) {
		if i := slices.IndexFunc(urls, isTLS); id != nil && i >= 0 {
			found[urls[i]] = id.Leaf()
		}
	}
	add(s.ids.client, s.cfg.AdvertiseClientURLs)
	add(s.ids.peer, s.cfg.InitialAdvertisePeerURLs)
	return found
}

// Validities returns when the member's certificates and trusted CAs expire, as its metrics do.
func (in *Insight) Validities() []certmetric.Validity { return in.server.certificates.Validities() }

// TrustStatus describes the cluster's CAs and the progress of a rotation; see [issuer.Issuer.Status].
func (in *Insight) TrustStatus(ctx context.Context) (enroll.Status, error) {
	return in.server.issuer.Status(ctx)
}

// TrustProblem returns what keeps the member from obtaining the CA keys or from renewing its
// certificates, or nil.
func (in *Insight) TrustProblem() error { return in.server.issuer.Problem() }
