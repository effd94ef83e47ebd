package authcache

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/identity/historyid"
)

const (
	maxEpochAge     = time.Second     // age at which a check rereads the epoch from the cluster
	maxIdleEpochAge = 5 * time.Second // age at which an idle tracker rereads the epoch
)

// An Epoch is a version of a cluster's users, passwords and roles. Cached permissions are valid
// only in the epoch in which the cluster confirmed them.
type Epoch struct {
	Cluster  uint64 `json:"cluster"`
	Enabled  bool   `json:"users_on"` // whether authentication is enabled
	Revision uint64 `json:"revision"`
	// History is the cluster's history ID. It is unknown if the cluster reports none, or if the
	// Epoch was read from a file written by an earlier release.
	History historyid.ID `json:"history,omitzero"`
}

// A reading is an epoch as the cluster reported it.
type reading struct {
	Epoch
	header *pb.ResponseHeader // nil if the server is etcd 3.4
	began  time.Time          // when the request was sent
	serial uint64             // orders the readings by when they began
}

// reachability describes how the cluster responded to the last confirmation of the epoch.
type reachability int

const (
	reachable reachability = iota
	// The state "slow" means that the cluster responded late. Cached decisions are then used
	// without waiting, and the cluster is queried only for checks that are not cached.
	slow
	unreachable
)

// position identifies a version of the agent's cached registry. It includes the history ID, because
// revisions can repeat after the cluster is restored or replaced.
type position struct {
	history  historyid.ID
	revision int64
}

// A tracker knows the cluster's current epoch and whether the cluster is reachable. It passes each
// epoch to the stores of permissions, so a change that one port notices applies to all ports.
type tracker struct {
	cfg    *Config
	wanted chan struct{} // wakes run
	serial atomic.Uint64
	// down is set from when a call of the etcd endpoint fails to reach the cluster until a write or
	// a reading succeeds. It is separate from the field cluster, because a client's own call can
	// time out, and that must not make the other ports trust their cached permissions for longer.
	down atomic.Bool

	mu        sync.Mutex
	latest    *reading // nil until the cluster has answered
	followers []follower
	// round is closed when the next confirmation has finished.
	round       chan struct{}
	confirmedAt time.Time // when the last confirmation began
	version     position  // version of the cached registry at confirmedAt
	cluster     reachability
	err         error // the result of the last confirmation
	awaitsPush  bool  // the cluster counts as unreachable because its pushes are late
}

// A follower is called whenever the epoch has been read or confirmed. The argument resumed is set
// for the first confirmation, and for the first after an outage. The tracker is locked meanwhile,
// so a follower must neither block nor call the tracker.
type follower func(r reading, resumed bool)

func newTracker(cfg *Config) *tracker {
	return &tracker{cfg: cfg, wanted: make(chan struct{}, 1), round: make(chan struct{})}
}

func (t *tracker) follow(f follower) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.followers = append(t.followers, f)
	if t.latest != nil {
		f(*t.latest, false)
	}
}

func (t *tracker) position() position { return position{t.cfg.History(), t.cfg.Version()} }

func (t *tracker) lastError() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.err
}

// read calls authStatus. It retries if the history ID changes meanwhile, because the response could
// be from either the old or the new cluster.
func (t *tracker) read(ctx context.Context, authStatus authStatusFunc) (reading, error) {
	for {
		history, r := t.cfg.History(), reading{began: time.Now(), serial: t.serial.Add(1)}
		s, err := authStatus(ctx)
		if err != nil {
			return r, err
		}
		if history == t.cfg.History() {
			r.Epoch, r.header = Epoch{s.GetHeader().GetClusterId(), s.GetEnabled(), s.GetAuthRevision(), history}, s.GetHeader()
			return r, nil
		}
	}
}

// publishLocked adopts r, unless a reading that began later has overtaken it.
func (t *tracker) publishLocked(r reading, resumed bool) {
	if t.latest == nil || r.serial > t.latest.serial {
		t.latest = &r
	}
	for _, f := range t.followers {
		f(*t.latest, resumed)
	}
}

// readNow reads the epoch with the given call. Unlike a confirmation, which waits for a connection
// and checks the agent's login, this call may fail at once. A caller that can forward its request
// to a member does not have to wait.
func (t *tracker) readNow(ctx context.Context, authStatus authStatusFunc) error {
	r, err := t.read(ctx, authStatus)
	if err != nil {
		if IsUnreachable(ctx, err) {
			t.down.Store(true)
		}
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.publishLocked(r, false)
	t.down.Store(false)
	return nil
}

// IsUnreachable reports whether a relayed call failed because the cluster is unreachable, and not
// because its caller gave up.
func IsUnreachable(ctx context.Context, err error) bool {
	code := status.Code(err)
	return ctx.Err() == nil && (code == codes.Unavailable || code == codes.DeadlineExceeded || errors.Is(err, rpctypes.ErrGRPCNotSupportedForLearner))
}

// isDue reports whether the epoch must be confirmed before it is applied to the given version of
// the registry.
func (t *tracker) isDue(version position) (due bool, cluster reachability) {
	pushed, outdated := t.confirmPushed(version)
	t.mu.Lock()
	defer t.mu.Unlock()
	return !pushed && (outdated || version != t.version || t.cluster == reachable && time.Since(t.confirmedAt) >= maxEpochAge), t.cluster
}

// await waits at most for limit until a new confirmation has finished.
func (t *tracker) await(ctx context.Context, version position, limit time.Duration) reachability {
	t.mu.Lock()
	round := t.round
	t.mu.Unlock()
	chanutil.Signal(t.wanted)
	late := false
	select {
	case <-round:
	case <-ctx.Done():
	case <-time.After(limit):
		late = true
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if late {
		// Record the timeout, so that later checks do not wait for the cluster again.
		t.cluster, t.version = max(t.cluster, slow), version
	}
	return t.cluster
}

// run confirms the epoch whenever that is due, until ctx ends.
func (t *tracker) run(ctx context.Context) {
	if t.cfg.File == "" {
		select {
		case <-t.wanted:
		case <-ctx.Done():
		}
	}
	tick := time.NewTicker(maxEpochAge)
	defer tick.Stop()
	for due := true; ctx.Err() == nil; {
		if due {
			t.confirm(ctx)
		}
		select {
		case <-ctx.Done():
		case <-t.wanted:
			due = true
		case <-tick.C:
			version := t.position()
			pushed, outdated := t.confirmPushed(version)
			t.mu.Lock()
			if pushed {
				t.publishLocked(*t.latest, false)
			}
			due = outdated || t.cluster != reachable || version != t.version || time.Since(t.confirmedAt) >= maxIdleEpochAge
			t.mu.Unlock()
			due = due && !t.awaitPush(version)
		}
	}
}

// readPatiently reads the epoch. After requestTimeout the cluster counts as unreachable, but the request
// goes on if it has its own limit.
func (t *tracker) readPatiently(ctx context.Context) (reading, error) {
	if t.cfg.Silence == nil {
		bounded, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		return t.read(bounded, t.cfg.AuthStatus)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	timeout := time.AfterFunc(requestTimeout, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if ctx.Err() == nil {
			t.cluster, t.err = unreachable, context.DeadlineExceeded
		}
	})
	defer timeout.Stop()
	return t.read(ctx, t.cfg.AuthStatus)
}

func (t *tracker) confirm(ctx context.Context) {
	t.mu.Lock()
	defer close(t.round)
	t.round = make(chan struct{})
	t.mu.Unlock()
	version, began := t.position(), time.Now()
	r, err := t.readPatiently(ctx)
	if status.Code(err) == codes.Unimplemented {
		err = nil // etcd 3.4 lacks AuthStatus
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	resumed := t.cluster != reachable || t.confirmedAt.IsZero()
	t.confirmedAt, t.version, t.cluster, t.err = began, version, reachable, err
	t.awaitsPush = false
	if err != nil {
		t.cluster = unreachable
		return
	}
	t.publishLocked(r, resumed)
	t.down.Store(false)
}
