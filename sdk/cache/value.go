package cache

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"sync"
	"time"

	"github.com/musterhq/muster/sdk"
)

var (
	// ErrNoValue reports that the key of a [Value] does not exist and that the Value has no
	// default.
	ErrNoValue = errors.New("cache: key does not exist")
	// ErrInvalidValue reports that the content of a [Value]'s key failed to decode or to validate.
	ErrInvalidValue = errors.New("cache: invalid value")
)

// ValueConfig configures a [Value]. Client and Key are required.
type ValueConfig[T any] struct {
	// Client reads the store. It needs read access to Key only, and is not closed by the Value.
	Client *sdk.Client
	Key    string
	// Decode converts the key's content. The default is [json.Unmarshal] into a zero T.
	Decode func([]byte) (T, error)
	// Validate, if set, rejects a decoded value by returning an error.
	Validate func(T) error
	// Default, if set, is the value while the key does not exist.
	Default *T
	// NoStaleStart makes [OpenValue] wait for a quorum.
	NoStaleStart bool
	// Logger receives log messages about invalid values and outages. If it is nil, nothing is
	// logged.
	Logger *slog.Logger
}

// A Value holds the decoded content of one key and keeps it up to date. If the content becomes
// invalid or the key is deleted, the Value reports an error and keeps the last valid content. All
// methods may be called concurrently.
type Value[T any] struct {
	feed   *Feed
	closed context.Context
	cancel context.CancelFunc

	mu struct {
		sync.Mutex
		state *valueState[T]
	}
}

// valueState is an immutable state of a Value.
type valueState[T any] struct {
	value T
	// valid is true once a valid value has been seen. listed is true once the key has been read.
	valid, listed bool
	// err explains why the key's current content is not used: it is invalid or missing.
	err  error
	next chan struct{} // closed when the state is replaced
}

// OpenValue reads the key and then tracks its changes until Close is called. The following errors are
// returned at once: [ErrNoValue], [ErrInvalidValue], [sdk.ErrUnauthenticated] and
// [sdk.ErrPermissionDenied]. ctx has no effect after OpenValue returns.
//
// During an outage, it starts with a stale value if a member or an agent has a valid one; see
// [Value.Staleness]. Otherwise it waits until ctx ends, because the key may exist in the cluster.
func OpenValue[T any](ctx context.Context, cfg ValueConfig[T]) (*Value[T], error) {
	switch {
	case cfg.Client == nil:
		return nil, ErrNoSource
	case cfg.Key == "":
		return nil, fmt.Errorf("%w: ValueConfig.Key is empty", sdk.ErrInvalid)
	case cfg.Logger == nil:
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	v := new(Value[T])
	v.mu.state = &valueState[T]{next: make(chan struct{})}
	source := clientSource{client: cfg.Client, prefix: cfg.Key, single: true}
	var err error
	feed := Config{Source: source, Prefix: cfg.Key, Logger: cfg.Logger, NoStaleStart: cfg.NoStaleStart}
	if v.feed, err = Follow(ctx, feed, &valueMirror[T]{Value: v, cfg: cfg}); err != nil {
		return nil, err
	}
	v.closed, v.cancel = context.WithCancel(context.WithoutCancel(ctx))
	err = v.feed.await(ctx, func() (bool, <-chan struct{}) {
		s := v.state()
		return s.listed, s.next
	})
	if s := v.state(); err == nil && !s.valid {
		err = s.err
	}
	if err != nil {
		v.Close()
		return nil, err
	}
	return v, nil
}

func (v *Value[T]) state() *valueState[T] {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.mu.state
}

// Get returns the last valid value. It sends no request to the store. The value is shared between
// callers, so they must not modify it.
func (v *Value[T]) Get() T { return v.state().value }

// Err explains why the result of Get may differ from the stored value. It returns
// [ErrInvalidValue], [ErrNoValue], or the error that prevents reading the store. It returns nil if
// there is no such problem.
func (v *Value[T]) Err() error { return errors.Join(v.state().err, v.feed.Err()) }

// Staleness returns 0 while the value is known to be current. Otherwise it returns the time since
// the value was last known to be current.
func (v *Value[T]) Staleness() time.Duration { return v.feed.Staleness() }

// Changes yields the current value, and then the newest one after each change of the key. If the
// stored value is invalid or missing, it yields the last valid value with the error, and continues.
// It ends with ctx or Close.
func (v *Value[T]) Changes(ctx context.Context) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for s := v.state(); ctx.Err() == nil && yield(s.value, s.err); s = v.state() {
			select {
			case <-s.next:
			case <-ctx.Done():
				return
			case <-v.closed.Done():
				return
			}
		}
	}
}

// Close stops following the key. Get keeps returning the last value. Close may be called again.
func (v *Value[T]) Close() {
	v.cancel()
	v.feed.Close()
}

// valueMirror is the Mirror that updates a Value. It processes every version of the key. A valid
// version is therefore not lost if an invalid version immediately follows it.
type valueMirror[T any] struct {
	*Value[T]
	cfg     ValueConfig[T]
	listing bool
	pending []sdk.Event
	last    sdk.Event // the last event that was committed
}

func (m *valueMirror[T]) Begin(reset bool)   { m.listing, m.pending = reset, nil }
func (m *valueMirror[T]) Apply(ev sdk.Event) { m.pending = append(m.pending, ev) }

func (m *valueMirror[T]) Commit(int64) {
	if m.listing && len(m.pending) == 0 {
		m.Apply(sdk.Event{Type: sdk.Delete})
	}
	for _, ev := range m.pending {
		old := m.state()
		if old.listed && ev.Type == m.last.Type && string(ev.KV.Value) == string(m.last.KV.Value) {
			continue
		}
		m.last = ev
		s := &valueState[T]{listed: true, valid: true, next: make(chan struct{})}
		if s.value, s.err = m.decode(ev); s.err != nil {
			s.value, s.valid = old.value, old.valid
			m.cfg.Logger.Warn("cannot load the key's value; keeping the previous value, if any", "key", m.cfg.Key, "error", s.err)
		}
		m.mu.Lock()
		m.mu.state = s
		m.mu.Unlock()
		close(old.next)
	}
}

// Remember accepts only a valid value. Stale data does not show that the key is missing or invalid.
func (m *valueMirror[T]) Remember(rev int64, _ time.Time) {
	if len(m.pending) == 0 {
		return
	}
	if _, err := m.decode(m.pending[0]); err == nil {
		m.Commit(rev)
	}
}

func (m *valueMirror[T]) decode(ev sdk.Event) (value T, err error) {
	switch {
	case ev.Type == sdk.Delete && m.cfg.Default != nil:
		return *m.cfg.Default, nil
	case ev.Type == sdk.Delete:
		return value, fmt.Errorf("%w: %q; create the key, or set ValueConfig.Default", ErrNoValue, m.cfg.Key)
	case m.cfg.Decode != nil:
		value, err = m.cfg.Decode(ev.KV.Value)
	default:
		err = json.Unmarshal(ev.KV.Value, &value)
	}
	if err == nil && m.cfg.Validate != nil {
		err = m.cfg.Validate(value)
	}
	if err != nil {
		err = fmt.Errorf("%w of %q at revision %d: %w", ErrInvalidValue, m.cfg.Key, ev.KV.ModRevision, err)
	}
	return value, err
}
