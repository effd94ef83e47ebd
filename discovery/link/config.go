package link

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// The defaults of Config.
const (
	DefaultMaxCount = 100_000
	DefaultMaxBytes = 128 << 20
)

// Config configures the replication of one registry or key prefix. DC, Client and Source are
// required.
type Config struct {
	// DC is the name of the other data centre.
	DC string
	// Client writes to the local store. Run does not close it.
	Client *sdk.Client
	// Source configures the connection to the other cluster. Run reconnects after each failure.
	Source sdk.Config
	// From and To, if set, replicate the source's keys under the prefix From to the local prefix
	// To. If they are empty, the registry is replicated.
	From, To string
	// If Leased is set, replicating a prefix also copies the source's keys that have a lease. The
	// local copies have no lease, so they remain while the source is unreachable.
	Leased bool
	// If AcceptSource is set, Run accepts the source's data: it replaces the held keys, and applies
	// the deletes that were delayed because the source was restored or replaced. This covers only
	// the differences that exist when Run starts. If the last active replicator had AcceptSource
	// too, it takes effect only after a difference has been reported.
	AcceptSource bool
	// MaxCount limits the number of instances or plain keys in the replica, and MaxBytes limits its
	// size. Above either limit, replication stalls and the replica becomes stale.
	MaxCount int
	MaxBytes int64
	// Warnings, if set, is called at each heartbeat. It returns problems that only the caller can
	// detect, such as an expired certificate. `muster ctl dc list` shows them.
	Warnings func() []string
	// Expiry, if set, is called at each heartbeat. It returns when the first of the link's
	// certificates expires, or the zero time. `muster ctl dc list` shows it.
	Expiry func() time.Time
	Logger *slog.Logger
	// LocalName and SourceName are the names under which the link is enrolled in its two clusters, for
	// the remedies in its errors. A name is empty if the link has other credentials there.
	LocalName, SourceName string
}

// ErrForgotten is returned by Run after `muster ctl dc forget`.
var ErrForgotten = errors.New("the data centre was forgotten with 'muster ctl dc forget'")

// A permanentError is an error that retrying cannot fix.
type permanentError struct{ error }

func permanentf(format string, args ...any) error { return permanentError{fmt.Errorf(format, args...)} }

// Validate checks all fields except Client.
func (cfg Config) Validate() error {
	switch _, err := registry.ParseDC(cfg.DC); {
	case err != nil:
		return err
	case cfg.MaxCount < 0 || cfg.MaxBytes < 0:
		return errors.New("the size limits of a link cannot be negative")
	case (cfg.From == "") != (cfg.To == ""), !utf8.ValidString(cfg.From + " " + cfg.To):
		return errors.New("replicating keys requires a source prefix and a destination prefix in UTF-8, such as /config/ and /eu/config/")
	case cfg.To != "" && (overlap(cfg.From, linkstate.Reserved) || overlap(cfg.To, linkstate.Reserved)):
		return fmt.Errorf("the prefix mapping %q=%q overlaps %s, which is reserved for Muster: choose narrower prefixes", cfg.From, cfg.To, linkstate.Reserved)
	}
	return cfg.Source.Validate()
}

func overlap(a, b string) bool { return strings.HasPrefix(a, b) || strings.HasPrefix(b, a) }

// A layout maps source keys to keys in the local replica.
type layout struct {
	registry  bool
	leased    bool
	from, to  string
	counted   string // the local prefix of the keys that count towards MaxCount
	cursorKey string
	state     string // the common prefix of the link's lock and its accepted-source key
}

func (cfg Config) layout() layout {
	if cfg.To == "" {
		return layout{
			registry: true, leased: true, from: registry.Prefix, to: linkstate.Key(cfg.DC, registry.Prefix),
			counted:   linkstate.Key(cfg.DC, linkstate.Instances),
			cursorKey: linkstate.CursorKey(cfg.DC), state: linkstate.StateRoot(cfg.DC) + "registry/",
		}
	}
	state := linkstate.KeysState(cfg.DC, cfg.To)
	return layout{leased: cfg.Leased, from: cfg.From, to: cfg.To, counted: cfg.To, cursorKey: state + "cursor", state: state}
}

func (l layout) acceptKey() string { return l.state + "accept" }

// localKey maps a source key to its key in the replica.
func (l layout) localKey(key string) string { return l.to + strings.TrimPrefix(key, l.from) }

// includes reports whether a source key is replicated. For the registry, only the records that a
// catalog reads are replicated.
func (l layout) includes(kv sdk.KV) bool {
	if !l.registry {
		return l.leased || kv.Lease == 0
	}
	if node, ok := strings.CutPrefix(kv.Key, hostrecord.AddressPrefix); ok {
		return node != "" && registry.Label(node) == node
	}
	kind, _, err := registry.ParseKey(kv.Key)
	return kind != registry.KindOther && err == nil || l.isMark(kv.Key)
}

// isAddress reports whether a key of the replica holds the address of a host.
func (l layout) isAddress(key string) bool {
	return l.registry && strings.HasPrefix(l.sourceKey(key), hostrecord.AddressPrefix)
}

// sourceKey is the inverse of localKey.
func (l layout) sourceKey(key string) string { return l.from + strings.TrimPrefix(key, l.to) }

// parse returns the kind of a replicated key and the instance that it refers to. Keys outside the
// registry have KindOther.
func (l layout) parse(key string) (registry.Kind, registry.Ref) {
	kind, ref, _ := registry.ParseKey(l.sourceKey(key))
	return kind, ref
}

func isOverride(kind registry.Kind) bool {
	return kind == registry.KindOverride || kind == registry.KindNodeOverride
}
