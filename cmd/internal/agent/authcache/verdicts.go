package authcache

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/protocol/relayed"
	"github.com/musterhq/muster/sdk"
)

const (
	// fallbackTimeout is the timeout of a request to the cluster when a cached verdict could be
	// used instead. A verdict is a decision to allow or deny access.
	fallbackTimeout  = time.Second
	requestTimeout   = 5 * time.Second  // limits a request that has no cached verdict
	maxTokenAge      = 5 * time.Second  // age at which a token is rechecked for expiry
	defaultUserRetry = 30 * time.Second // delay before a rejected default user is retried
	maxCallers       = 256
	maxVerdicts      = 512 // cached decisions per caller
	maxKeyBytes      = 512 // decisions about longer keys are not cached
)

// TokenIdle is how long an unused token stays valid. It equals the members' default.
const TokenIdle = 5 * time.Minute

// ErrUnknown means that the cluster is unreachable and no earlier decision on the requested
// permission is stored.
var ErrUnknown = fmt.Errorf("%w, and this agent has not cached whether the caller has permission", sdk.ErrUnavailable)

// A Question names the permission to check: reading all keys with the prefix Key or, if Write is
// set, writing Key.
type Question struct {
	Key   string
	Write bool
}

// Config connects a Cache to the agent.
type Config struct {
	// File is the path at which permission decisions are saved. If it is empty, nothing is saved,
	// and the cache does not contact the cluster before the first Check.
	File string
	// AuthStatus reads the current epoch from a quorum.
	AuthStatus authStatusFunc
	// Pushed, if set, returns the epoch that a member has pushed, and a revision of the store such
	// that the epoch reflects all earlier changes. It returns false while no member pushes epochs.
	Pushed func() (epoch Epoch, through int64, ok bool)
	// Silence, if set, returns why pushes are late, or nil if none can be expected. AuthStatus must then
	// limit its own time.
	Silence func() error
	// Version returns a number that changes whenever the agent's cached registry changes.
	Version func() int64
	// History, if set, returns the history ID of the agent's cluster, which changes when the
	// cluster is restored or replaced. Decisions cached under another history ID are never used.
	History func() historyid.ID
	// Default, if set, is the default user. Before this user's first request, the cache checks
	// whether the user has the permission that the field Usual names.
	Default *Caller
	Usual   Question
	// Local is set on an enrolled host. Usual is also checked for its programs.
	Local  *Local
	Logger *slog.Logger
}

type authStatusFunc = func(context.Context) (*pb.AuthStatusResponse, error)

// A Cache stores the cluster's permission decisions, called verdicts, for the callers of the
// agent's HTTP APIs.
type Cache struct {
	timedOut atomic.Pointer[time.Time] // when the check of a known token last did

	cfg         Config
	tracker     *tracker
	prefetched  func() []*Caller // the local callers for which Config.Usual is checked
	salt        []byte
	file        *file
	hasher      hasher
	changed     chan struct{} // wakes saveLoop
	invalidated chan struct{} // wakes refreshLoop

	mu      sync.Mutex
	epoch   *Epoch                            // from the file until the cluster answers; replaced when it changes
	callers *fairshare.Table[string, *record] // by caller ID
	// defaultRefused is set while the cluster refuses the credentials of Config.Default.
	defaultRefused bool
}

type record struct {
	caller   *Caller // nil after a restart, until the caller's next request
	user     string  // empty if unknown
	used     time.Time
	verdicts map[Question]verdict
}

type verdict struct {
	allowed bool
	epoch   *Epoch
	at      time.Time
}

func (v verdict) err() error {
	if v.allowed {
		return nil
	}
	return sdk.ErrPermissionDenied
}

// New returns a cache that is initialized from cfg.File.
func New(cfg Config) *Cache {
	c := &Cache{
		cfg: cfg, file: newFile(cfg.File, fileFormat, cfg.Logger), hasher: newHasher(),
		callers: fairshare.NewTable[string, *record](maxCallers), prefetched: func() []*Caller { return nil },
		changed: make(chan struct{}, 1), invalidated: make(chan struct{}, 1),
	}
	if cfg.History == nil {
		c.cfg.History = func() historyid.ID { return historyid.ID{} }
	}
	c.load()
	c.tracker = newTracker(&c.cfg)
	c.tracker.follow(c.setEpoch)
	return c
}

// Run keeps the epoch, the verdicts and their file up to date until ctx ends.
func (c *Cache) Run(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() { c.refreshLoop(ctx) })
	wg.Go(func() { c.saveLoop(ctx) })
	c.tracker.run(ctx)
	wg.Wait()
	if len(c.changed) > 0 {
		c.file.save(c.snapshot())
	}
}

// setEpoch follows the tracker. It also drops expired tokens, and all callers if authentication is
// disabled.
func (c *Cache) setEpoch(r reading, resumed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	changed := c.epoch == nil || *c.epoch != r.Epoch
	if changed {
		c.epoch = new(r.Epoch)
		chanutil.Signal(c.changed)
	}
	if changed || resumed {
		chanutil.Signal(c.invalidated)
	}
	for id, known := range c.callers.All() {
		if !r.Enabled || strings.HasPrefix(id, tokenID) && time.Since(known.used) > TokenIdle {
			c.forgetLocked(id)
		}
	}
}

// epochIn returns the epoch of the verdicts. It returns nil if there is none, or if the epoch's
// history ID conflicts with the given one.
func (c *Cache) epochIn(history historyid.ID) *Epoch {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.epoch == nil || c.epoch.History.Conflicts(history) {
		return nil
	}
	return c.epoch
}

// currentEpoch is like epochIn, but first confirms the epoch if that is due.
func (c *Cache) currentEpoch(ctx context.Context) (*Epoch, reachability) {
	version := c.tracker.position()
	due, cluster := c.tracker.isDue(version)
	epoch := c.epochIn(version.history)
	if !due {
		return epoch, cluster
	}
	limit := fallbackTimeout
	if epoch == nil {
		limit = requestTimeout
	}
	cluster = c.tracker.await(ctx, version, limit)
	return c.epochIn(c.cfg.History()), cluster
}

// Status describes the health of a Cache.
type Status struct {
	// Usable reports whether the cache has an epoch with the current history ID. Without one, every
	// Check fails.
	Usable bool
	// UsersOn reports whether authentication is enabled, according to the cached epoch.
	UsersOn bool
	// ConfirmErr is the error of the last attempt to read the epoch from the cluster, or nil.
	ConfirmErr error
	// SaveErr is the error of the last write of the file, if it failed.
	SaveErr error
	// DefaultRefused reports whether the cluster refuses the credentials of Config.Default.
	DefaultRefused bool
}

// Status returns the current status.
func (c *Cache) Status() Status {
	epoch := c.epochIn(c.cfg.History())
	s := Status{Usable: epoch != nil, UsersOn: epoch != nil && epoch.Enabled, ConfirmErr: c.tracker.lastError(), SaveErr: c.file.Err()}
	c.mu.Lock()
	defer c.mu.Unlock()
	s.DefaultRefused = c.defaultRefused && s.UsersOn
	return s
}

// RecheckDefault verifies Config.Default or the local roles again, in the background.
func (c *Cache) RecheckDefault() { chanutil.Signal(c.invalidated) }

// Check returns nil if the caller has the permission that q names. Read the response's data from
// the cached registry first, and call Check afterwards. That order ensures that the permissions
// checked are at least as new as the data.
func (c *Cache) Check(ctx context.Context, caller *Caller, q Question) error {
	epoch, cluster := c.currentEpoch(ctx)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case epoch == nil:
		return ErrUnknown
	case !epoch.Enabled:
		return nil
	case caller.unadmitted:
		return fmt.Errorf("%w: %w", sdk.ErrUnauthenticated, relayed.Unadmitted(c.Admission()))
	case caller.IsAnonymous():
		return sdk.ErrUnauthenticated
	}
	id := c.knownID(caller)
	if id == "" {
		var err error
		if id, err = c.checkPassword(ctx, caller, q, cluster); id == "" {
			return err
		}
	}
	old, known := c.lookup(id, caller, q)
	switch {
	case known && (cluster != reachable || caller.Token == "" || caller.IsLocal() || time.Since(old.at) < maxTokenAge):
		return old.err()
	case cluster == unreachable:
		return ErrUnknown
	case !known:
		return c.fetchVerdict(ctx, requestTimeout, id, caller, q)
	}
	if at := c.timedOut.Load(); at != nil && time.Since(*at) < maxTokenAge {
		return old.err() // the token's check would only time out again
	}
	began := time.Now()
	err := c.fetchVerdict(ctx, fallbackTimeout, id, caller, q)
	if !isVerdict(err) && time.Since(began) >= fallbackTimeout {
		c.timedOut.Store(new(time.Now()))
	}
	if !isVerdict(err) {
		if old, known = c.lookup(id, caller, q); known {
			return old.err()
		}
	}
	return err
}

func isVerdict(err error) bool {
	return err == nil || errors.Is(err, sdk.ErrPermissionDenied) || errors.Is(err, sdk.ErrUnauthenticated)
}

// lookup returns the cached decision on q, if there is one from the current epoch. Permission to
// read a prefix implies permission to read any longer prefix that starts with it.
func (c *Cache) lookup(id string, caller *Caller, q Question) (verdict, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r, ok := c.callers.Get(id)
	if !ok {
		return verdict{}, false
	}
	r.caller, r.used = caller, time.Now()
	if v := r.verdicts[q]; v.epoch == c.epoch {
		return v, true
	}
	for wider, v := range r.verdicts {
		if v.allowed && v.epoch == c.epoch && !q.Write && !wider.Write && strings.HasPrefix(q.Key, wider.Key) {
			return v, true
		}
	}
	return verdict{}, false
}

// fetchVerdict queries the cluster for a permission and caches the decision. It labels the decision
// with the epoch from before the query, so that a concurrent change of users or roles invalidates
// the decision. id is empty if the caller's password has not been hashed yet.
func (c *Cache) fetchVerdict(ctx context.Context, timeout time.Duration, id string, caller *Caller, q Question) error {
	callCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	c.mu.Lock()
	v := verdict{epoch: c.epoch, at: time.Now()}
	c.mu.Unlock()
	err := caller.Ask(callCtx, q)
	v.allowed = err == nil
	accepted := isVerdict(err) && !errors.Is(err, sdk.ErrUnauthenticated)
	user := c.User(caller)
	if accepted && user == "" && caller.Whose != nil {
		user = caller.Whose(callCtx)
	}
	if accepted && id == "" {
		var hashErr error
		if id, hashErr = c.hashPassword(ctx, caller, caller.Name); hashErr != nil {
			return hashErr
		}
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if caller.Configured && isVerdict(err) {
		c.defaultRefused = !accepted
	}
	switch {
	case errors.Is(err, sdk.ErrUnauthenticated):
		c.forgetLocked(id)
	case accepted && v.epoch == c.epoch && len(q.Key) <= maxKeyBytes:
		c.storeLocked(id, user, caller, q, v)
	}
	return err
}

// User returns the caller's name, or the user of its token if that is known.
func (c *Cache) User(caller *Caller) string {
	if caller.Token == "" || caller.IsLocal() {
		return cmp.Or(caller.localUser, caller.Name)
	}
	id := c.knownID(caller)
	c.mu.Lock()
	defer c.mu.Unlock()
	if r, ok := c.callers.Peek(id); ok {
		return r.user
	}
	return ""
}

func (c *Cache) forgetLocked(id string) {
	if c.callers.Contains(id) {
		c.callers.Remove(id)
		chanutil.Signal(c.changed)
	}
}

func (c *Cache) storeLocked(id, user string, caller *Caller, q Question, v verdict) {
	r, ok := c.callers.Peek(id)
	if !ok {
		r = &record{caller: caller, used: time.Now(), verdicts: map[Question]verdict{}}
	}
	if !ok || user != "" && user != r.user {
		r.user = user
		c.addLocked(id, r)
	}
	old, exists := r.verdicts[q]
	if !exists { // evict denials first, because any caller can produce them
		evictIfFull(r.verdicts, maxVerdicts, func(a, b verdict) bool { return !a.allowed && b.allowed || a.allowed == b.allowed && a.at.Before(b.at) })
	}
	r.verdicts[q] = v
	if old.epoch != v.epoch || old.allowed != v.allowed {
		chanutil.Signal(c.changed)
	}
}

// addLocked adds a record to the table, or moves an existing record to its user's group (see
// shareOf). If the table is full, the least recently used record of the largest group is evicted.
// To protect the default user's record from eviction, addLocked first marks it as recently used.
func (c *Cache) addLocked(id string, r *record) {
	if c.cfg.Default != nil {
		c.callers.Get(configuredCallerID(c.cfg.Default.Name))
	}
	c.callers.Add(shareOf(id, r), id, r)
}

// shareOf returns the name of the share to which a record belongs. A share is a group of records.
// The table's capacity and the refreshes are divided equally among shares. Each user has one share
// for tokens and another for passwords.
func shareOf(id string, r *record) string { return kindOf(id) + r.user }

// evictIfFull deletes the entry that sorts first if m has reached limit.
func evictIfFull[K comparable, V any](m map[K]V, limit int, less func(a, b V) bool) {
	if len(m) < limit {
		return
	}
	var least *K
	for k, v := range m {
		if least == nil || less(v, m[*least]) {
			least = &k
		}
	}
	delete(m, *least)
}
