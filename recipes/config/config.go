package config

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"

	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrNoValue reports that the key does not exist.
	ErrNoValue = errors.New("config: key does not exist")
	// ErrInvalidValue reports that Decode, Validate or Apply rejected the stored value.
	ErrInvalidValue = errors.New("config: invalid value")
)

// Config configures a [Value]. Client and Key are required.
//
// Decode, Validate and Apply are called in that order, for one value at a time, and must not call
// Close. An error rejects the value. The publisher and the key's other readers can see its text.
type Config[T any] struct {
	// Client is not closed by the Value.
	Client *sdk.Client
	// Key must not contain "#".
	Key string
	// Decode converts the key's content. The default decodes JSON into a zero T. It refuses an
	// offer with unknown fields, but only warns of those in a stored value, so that an older binary
	// still starts.
	Decode func([]byte) (T, error)
	// Validate, if set, checks a decoded value.
	Validate func(T) error
	// Apply, if set, puts a value into effect, including the first one, before Get returns it. If
	// it fails, it must leave the previous value in effect. It is not called again when an offer is
	// committed, but is called with the stored value when an applied offer is withdrawn.
	Apply func(T) error
	// Program names the reader in `muster ctl config status`. The default is the executable's name.
	Program string
	// Logger receives warnings. The default is [slog.Default].
	Logger *slog.Logger
}

// A Value holds a setting and keeps it up to date. All methods may be called concurrently.
type Value[T any] struct {
	value  atomic.Pointer[T]
	err    atomic.Pointer[error]
	cancel context.CancelFunc
	done   chan struct{}
}

// Open reads the key, and then follows it and its rollouts until Close is called. It returns
// [ErrNoValue], [ErrInvalidValue], [sdk.ErrUnauthenticated] and [sdk.ErrPermissionDenied] at once.
// ctx has no effect after Open returns.
//
// During an outage, it starts with a stale value if a member or an agent has a valid one. Otherwise
// it waits until ctx ends.
func Open[T any](ctx context.Context, cfg Config[T]) (*Value[T], error) {
	if cfg.Client == nil {
		return nil, fmt.Errorf("%w: Config.Client is nil", sdk.ErrInvalid)
	}
	if err := configrecord.CheckKey(cfg.Key); err != nil {
		return nil, fmt.Errorf("%w: %w", sdk.ErrInvalid, err)
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.Default())

	following, cancel := context.WithCancel(context.WithoutCancel(ctx))
	v := &Value[T]{cancel: cancel, done: make(chan struct{})}
	started := make(chan error, 1)
	go v.follow(following, cfg, started)

	var err error
	select {
	case err = <-started:
	case <-ctx.Done():
		err = fmt.Errorf("config: read %q: %w", cfg.Key, ctx.Err())
	}
	if err != nil {
		v.Close()
		return nil, err
	}
	return v, nil
}

// follow runs the reader, and sends its first outcome to started.
func (v *Value[T]) follow(ctx context.Context, cfg Config[T], started chan<- error) {
	defer close(v.done)
	setErr := func(err error) {
		if v.err.Swap(&err) == nil {
			started <- err
		}
	}

	apply := func(raw configrecord.Value) error {
		value, err := cfg.load(raw)
		if err != nil {
			cfg.Logger.Warn("rejected a value", "key", cfg.Key, "offered", raw.Offered, "error", err)
			return err
		}
		v.value.Store(&value)
		return nil
	}

	var selector configrecord.Selector
	err := rollout.Follow(ctx, rollout.ReaderConfig{
		Client: cfg.Client, Key: cfg.Key, Program: cfg.Program, Logger: cfg.Logger,
		Select: func(view configrecord.View) configrecord.Report {
			report := selector.Select(view, apply)
			switch err := selector.Err(view.Stored); {
			case view.Stored.Revision == 0:
				setErr(fmt.Errorf("%w: %q; create it with `muster ctl put`", ErrNoValue, cfg.Key))
			case err == nil:
				setErr(nil)
			case !view.Stale: // otherwise the value may have been repaired
				setErr(fmt.Errorf("%w of %q: %w", ErrInvalidValue, cfg.Key, err))
			}
			return report
		},
	})
	if ctx.Err() == nil {
		setErr(fmt.Errorf("config: read %q: %w", cfg.Key, err))
	}
}

// Get returns the value in use. It sends no request. The value is shared between callers, so they
// must not modify it.
func (v *Value[T]) Get() T { return *v.value.Load() }

// Err returns [ErrInvalidValue] or [ErrNoValue] while the stored value is rejected or missing, and
// [sdk.ErrClosed] once the client is closed. It does not report outages or refused offers.
func (v *Value[T]) Err() error { return *v.err.Load() }

// Close stops following the key, which fails a rollout that has reached this reader. Get keeps
// returning the last value. Close may be called again.
func (v *Value[T]) Close() {
	v.cancel()
	<-v.done
}

// load decodes, validates and applies a value.
func (cfg Config[T]) load(raw configrecord.Value) (T, error) {
	value, err := cfg.decode(raw)
	if err == nil && cfg.Validate != nil {
		err = cfg.Validate(value)
	}
	if err == nil && cfg.Apply != nil {
		err = cfg.Apply(value)
	}
	return value, err
}

func (cfg Config[T]) decode(raw configrecord.Value) (value T, err error) {
	if cfg.Decode != nil {
		return cfg.Decode(bytes.Clone(raw.Data)) // it may modify its input
	}
	if err := json.Unmarshal(raw.Data, &value); err != nil {
		return value, err
	}

	strict := json.NewDecoder(bytes.NewReader(raw.Data))
	strict.DisallowUnknownFields()
	err = strict.Decode(new(T))
	if err != nil && !raw.Offered {
		cfg.Logger.Warn("ignoring an unknown field of the stored value", "key", cfg.Key, "error", err)
		return value, nil
	}
	return value, err
}
