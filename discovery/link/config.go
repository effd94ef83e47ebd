package link

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"unicode/utf8"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/linkstate"
	"github.com/musterhq/muster/sdk"
)

// The defaults of Config.
const (
	DefaultMaxCount = 100_000
	DefaultMaxBytes = 128 << 20
)

// Config describes one copy. DC, Client and Source are required.
type Config struct {
	// DC is the name of the other data centre.
	DC string
	// Client writes to the local store. Run does not close it.
	Client *sdk.Client
	// Source configures the connection to the other cluster. Run reconnects after each failure.
	Source sdk.Config
	// From and To, if set, copy the keys with the prefix From to the prefix To, instead of the
	// registry.
	From, To string
	// Leased also copies plain keys that have a lease. The copies have no lease, so they remain
	// while the source is unreachable.
	Leased bool
	// AcceptSource releases the deletes that are held back for the source as it is when Run starts.
	// Later replacements are held again.
	AcceptSource bool
	// MaxCount limits the number of instances or plain keys in the copy, and MaxBytes its size.
	// Above either limit, replication stalls and the copy becomes stale.
	MaxCount int
	MaxBytes int64
	// Warnings, if set, is called at each heartbeat. It returns faults that only the caller can
	// see, such as an expired certificate, for `muster ctl dc list`.
	Warnings func() []string
	Logger   *slog.Logger
}

// ErrForgotten is returned by Run after `muster ctl dc forget`.
var ErrForgotten = errors.New("the data centre was forgotten")

// A permanentError is an error that retrying cannot fix.
type permanentError struct{ error }

func permanentf(format string, args ...any) error { return permanentError{fmt.Errorf(format, args...)} }

// Validate checks all fields except Client.
func (cfg Config) Validate() error {
	switch _, err := discovery.ParseDC(cfg.DC); {
	case err != nil:
		return err
	case cfg.MaxCount < 0 || cfg.MaxBytes < 0:
		return errors.New("the limits of a copy can't be negative")
	case (cfg.From == "") != (cfg.To == ""), !utf8.ValidString(cfg.From + " " + cfg.To):
		return errors.New("a copy of keys needs two prefixes in UTF-8, such as /config/ and /eu/config/")
	case cfg.To != "" && (overlap(cfg.From, linkstate.Reserved) || overlap(cfg.To, linkstate.Reserved)):
		return fmt.Errorf("%q=%q overlaps %s, which is reserved for Muster: choose narrower prefixes", cfg.From, cfg.To, linkstate.Reserved)
	}
	return cfg.Source.Validate()
}

func overlap(a, b string) bool { return strings.HasPrefix(a, b) || strings.HasPrefix(b, a) }

// A layout maps source keys to keys in the copy.
type layout struct {
	registry  bool
	leased    bool
	from, to  string
	counted   string // the prefix, in the copy, of the keys that MaxCount bounds
	cursorKey string
	state     string // the prefix of the lock and the acceptance
}

func (cfg Config) layout() layout {
	if cfg.To == "" {
		return layout{
			registry: true, leased: true, from: discovery.Prefix, to: linkstate.Key(cfg.DC, discovery.Prefix), counted: linkstate.Key(cfg.DC, linkstate.Instances),
			cursorKey: linkstate.CursorKey(cfg.DC), state: linkstate.StateRoot(cfg.DC) + "registry/",
		}
	}
	state := linkstate.KeysState(cfg.DC, cfg.To)
	return layout{leased: cfg.Leased, from: cfg.From, to: cfg.To, counted: cfg.To, cursorKey: state + "cursor", state: state}
}

func (l layout) acceptKey() string { return l.state + "accept" }

// localKey maps a source key to its key in the copy.
func (l layout) localKey(key string) string { return l.to + strings.TrimPrefix(key, l.from) }

// includes reports whether a source key belongs in the copy. For the registry, only the records
// that a catalog reads do.
func (l layout) includes(kv sdk.KV) bool {
	if !l.registry {
		return l.leased || kv.Lease == 0
	}
	kind, _, err := discovery.ParseKey(kv.Key)
	return kind != discovery.KindOther && err == nil
}

// sourceKey is the inverse of localKey.
func (l layout) sourceKey(key string) string { return l.from + strings.TrimPrefix(key, l.to) }

// parse returns the registry record that a key of the copy holds. Plain keys are of KindOther.
func (l layout) parse(key string) (discovery.Kind, discovery.Ref) {
	kind, ref, _ := discovery.ParseKey(l.sourceKey(key))
	return kind, ref
}

func isOverride(kind discovery.Kind) bool {
	return kind == discovery.KindOverride || kind == discovery.KindNodeOverride
}
