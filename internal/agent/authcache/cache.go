package authcache

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/fairshare"
	"github.com/musterhq/muster/internal/historyid"
	"github.com/musterhq/muster/sdk"
)

const (
	patience     = time.Second      // for the cluster, when a stored answer exists
	askTimeout   = 5 * time.Second  // otherwise
	epochAge     = time.Second      // after which a check confirms the epoch
	idleEpochAge = 5 * time.Second  // after which Run confirms it
	tokenAge     = 5 * time.Second  // after which a token is shown to the cluster again: it may have expired
	defaultRetry = 30 * time.Second // after which a refused default user is tried again
	maxCallers   = 256
	maxVerdicts  = 512 // of one caller
	maxKeyBytes  = 512 // verdicts on longer keys are not stored
)

// TokenIdle is how long an unused token stays valid. It equals the default of members.
const TokenIdle = 5 * time.Minute

// ErrUnknown means that the cluster is unreachable and has given no verdict on the question.
var ErrUnknown = fmt.Errorf("%w, and this agent has no earlier verdict on the caller's permission", sdk.ErrUnavailable)

// A Question asks for permission to read all keys with the prefix Key, or to write the one key.
type Question struct {
	Key   string
	Write bool
}

// A Caller has a Token, or a Name and a Password, or neither. It must not change after its first use.
type Caller struct {
	Name, Password, Token string
	// Configured means that the agent's configuration supplied the password. The file then holds only the name.
	Configured bool
	// Registrant means that the agent asks about the named user without credentials, for a check that
	// this user has registered.
	Registrant bool
	// Ask puts a question to the cluster in the caller's name.
	Ask func(context.Context, Question) error
	// Whose, if set, asks the cluster for the user of Token. It returns "" if there is no answer.
	Whose func(context.Context) string

	id string // guarded by Cache.mu
}

// Config connects a Cache to the agent.
type Config struct {
	// File keeps the verdicts. Without one, the cache asks nothing before the first Check.
	File string
	// Epoch asks a quorum of the cluster.
	Epoch func(context.Context) (Epoch, error)
	// Version changes whenever the copy does.
	Version func() int64
	// History, if set, returns the history that the agent is bound to. Verdicts of another history
	// never apply.
	History func() historyid.ID
	// Default, if set, is asked Usual ahead of its first request.
	Default *Caller
	Usual   Question
	Logger  *slog.Logger
}

// Cache holds the verdicts.
type Cache struct {
	cfg     Config
	salt    []byte
	file    *File
	hasher  *Hasher
	confirm chan struct{} // wakes confirmLoop
	changed chan struct{} // wakes saveLoop
	voided  chan struct{} // wakes refreshLoop

	mu      sync.Mutex
	epoch   *Epoch                            // nil until known; replaced when it changes
	callers *fairshare.Table[string, *record] // by ID
	round   chan struct{}                     // closed when the next confirmation to begin has ended
	asked   time.Time                         // when the last confirmation began,
	version position                          // at which version of the copy,
	cluster contact                           // and how it went
	status  Status
}

type record struct {
	caller   *Caller // nil after a restart, until the caller returns
	user     string  // empty if the cluster or the file did not name it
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

// New returns a cache with the verdicts of cfg.File.
func New(cfg Config) *Cache {
	c := &Cache{
		cfg: cfg, file: NewFile(cfg.File, fileFormat, cfg.Logger), hasher: NewHasher(),
		callers: fairshare.NewTable[string, *record](maxCallers), round: make(chan struct{}),
		confirm: make(chan struct{}, 1), changed: make(chan struct{}, 1), voided: make(chan struct{}, 1),
	}
	if cfg.History == nil {
		c.cfg.History = func() historyid.ID { return historyid.ID{} }
	}
	c.load()
	return c
}

// Status describes what a Cache cannot do.
type Status struct {
	// Usable reports whether the cache has an epoch of the current history. Without one, every
	// Check fails.
	Usable bool
	// UsersOn reports whether authentication is enabled in that epoch.
	UsersOn bool
	// ConfirmErr is the error of the last confirmation, if it failed.
	ConfirmErr error
	// SaveErr is the error of the last write of the file, if it failed.
	SaveErr error
	// DefaultRefused reports whether the cluster refuses the credentials of Config.Default.
	DefaultRefused bool
}

// Status returns the current status.
func (c *Cache) Status() Status {
	history := c.cfg.History()
	c.mu.Lock()
	defer c.mu.Unlock()
	s, epoch := c.status, c.epochLocked(history)
	s.Usable, s.UsersOn = epoch != nil, epoch != nil && epoch.Enabled
	s.DefaultRefused = s.DefaultRefused && s.UsersOn
	s.SaveErr = c.file.Err()
	return s
}

// RecheckDefault asks the cluster about Config.Default again, in the background.
func (c *Cache) RecheckDefault() { wake(c.voided) }

// Check returns nil if the caller has the permission. Call it after reading from the copy what the caller is to be shown.
func (c *Cache) Check(ctx context.Context, who *Caller, q Question) error {
	epoch, cluster := c.confirmed(ctx)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case epoch == nil:
		return ErrUnknown
	case !epoch.Enabled:
		return nil
	case who.Name == "" && who.Token == "":
		return sdk.ErrUnauthenticated
	}
	id := c.knownID(who)
	if id == "" {
		var err error
		if id, err = c.checkPassword(ctx, who, q, cluster); id == "" {
			return err
		}
	}
	old, known := c.recall(id, who, q)
	switch {
	case known && (cluster != reached || who.Token == "" || time.Since(old.at) < tokenAge):
		return old.err()
	case cluster == lost:
		return ErrUnknown
	case !known:
		return c.ask(ctx, askTimeout, id, who, q)
	}
	err := c.ask(ctx, patience, id, who, q)
	if !decided(err) {
		if old, known = c.recall(id, who, q); known {
			return old.err()
		}
	}
	return err
}

func decided(err error) bool {
	return err == nil || errors.Is(err, sdk.ErrPermissionDenied) || errors.Is(err, sdk.ErrUnauthenticated)
}

// recall finds a verdict of the current epoch. Permission to read a prefix covers the longer ones.
func (c *Cache) recall(id string, who *Caller, q Question) (verdict, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r, ok := c.callers.Get(id)
	if !ok {
		return verdict{}, false
	}
	r.caller, r.used = who, time.Now()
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

// ask gets a verdict and stores it under the epoch known before the question, which is never newer
// than the verdict. id is empty for a password that has not been hashed yet.
func (c *Cache) ask(ctx context.Context, timeout time.Duration, id string, who *Caller, q Question) error {
	asking, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	c.mu.Lock()
	v := verdict{epoch: c.epoch, at: time.Now()}
	c.mu.Unlock()
	err := who.Ask(asking, q)
	v.allowed = err == nil
	accepted := decided(err) && !errors.Is(err, sdk.ErrUnauthenticated)
	user := c.User(who)
	if accepted && user == "" && who.Whose != nil {
		user = who.Whose(asking)
	}
	if accepted && id == "" {
		var failed error
		if id, failed = c.hashPassword(ctx, who, who.Name); failed != nil {
			return failed
		}
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if who.Configured && decided(err) {
		c.status.DefaultRefused = !accepted
	}
	switch {
	case errors.Is(err, sdk.ErrUnauthenticated):
		c.forgetLocked(id)
	case accepted && v.epoch == c.epoch && len(q.Key) <= maxKeyBytes:
		c.storeLocked(id, user, who, q, v)
	}
	return err
}

// User returns the name that a caller gives, or the user of its token as far as that is known.
func (c *Cache) User(who *Caller) string {
	if who.Token == "" {
		return who.Name
	}
	id := c.knownID(who)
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
		wake(c.changed)
	}
}

func (c *Cache) storeLocked(id, user string, who *Caller, q Question, v verdict) {
	r, ok := c.callers.Peek(id)
	if !ok {
		r = &record{caller: who, used: time.Now(), verdicts: map[Question]verdict{}}
	}
	if !ok || user != "" && user != r.user {
		r.user = user
		c.addLocked(id, r)
	}
	old, had := r.verdicts[q]
	if !had { // refusals go first: they cost nothing to provoke
		makeRoom(r.verdicts, maxVerdicts, func(a, b verdict) bool { return !a.allowed && b.allowed || a.allowed == b.allowed && a.at.Before(b.at) })
	}
	r.verdicts[q] = v
	if old.epoch != v.epoch || old.allowed != v.allowed {
		wake(c.changed)
	}
}

// addLocked adds a record or moves it to its user's share. If the table is full, that evicts the
// least recently used record of the largest share. The default user is alone in its share, so
// marking it as used first protects it.
func (c *Cache) addLocked(id string, r *record) {
	if c.cfg.Default != nil {
		c.callers.Get(configuredCallerID(c.cfg.Default.Name))
	}
	c.callers.Add(shareOf(id, r), id, r)
}

// shareOf returns the name under which a record competes for room and for refreshes. A user's
// tokens and passwords have separate shares.
func shareOf(id string, r *record) string { return kindOf(id) + r.user }

// makeRoom deletes the least entry of a full map.
func makeRoom[K comparable, V any](m map[K]V, limit int, less func(a, b V) bool) {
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

func wake(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
