package machine

import (
	"fmt"
	"math"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/base/pbwire"
)

// Settings are the limits that affect the results of commands. They are replicated, so that members
// with different flags still reject the same commands. Only a SetSettings command changes them.
type Settings struct {
	Quota           int64 // bytes, including uncompacted history; negative means no limit
	MaxTxnOps       int64
	MaxRequestBytes int64
	MinLeaseTTL     int64 // seconds
	MaxLearners     int64
	// AutoCompaction is 1 if members should compact the history when space runs low, even if no
	// retention period is configured. Only a SetSettings command sets this field, and only at
	// feature level AutoCompactionLevel or higher.
	AutoCompaction int64
}

// AutoCompactionLevel is the feature level that introduced Settings.AutoCompaction.
const AutoCompactionLevel Level = 3

// DefaultSettings returns the settings of a new cluster, which match etcd's defaults.
func DefaultSettings() Settings {
	return Settings{Quota: 2 << 30, MaxTxnOps: 128, MaxRequestBytes: 1536 << 10, MinLeaseTTL: 2, MaxLearners: membership.DefaultMaxLearners}
}

// withDefaults returns s with defaults in its zero fields.
func (s Settings) withDefaults() Settings {
	d := DefaultSettings()
	for _, f := range []struct{ have, want *int64 }{
		{&s.Quota, &d.Quota},
		{&s.MaxTxnOps, &d.MaxTxnOps},
		{&s.MaxRequestBytes, &d.MaxRequestBytes},
		{&s.MinLeaseTTL, &d.MinLeaseTTL},
		{&s.MaxLearners, &d.MaxLearners},
	} {
		if *f.have == 0 {
			*f.have = *f.want
		}
	}
	return s
}

// Encode returns the body of a SetSettings command. Zero fields are omitted and leave the setting
// unchanged.
func (s Settings) Encode() []byte {
	var b []byte
	for i, v := range [...]int64{s.Quota, s.MaxTxnOps, s.MaxRequestBytes, s.MinLeaseTTL, s.MaxLearners, s.AutoCompaction} {
		if v != 0 {
			b = protowire.AppendTag(b, protowire.Number(i+1), protowire.VarintType)
			b = protowire.AppendVarint(b, uint64(v))
		}
	}
	return b
}

// merge returns s updated with the encoded settings b. It rejects an unknown setting, which other
// members would enforce but this one would not.
func (s Settings) merge(b []byte) (Settings, error) {
	fields := map[protowire.Number]*int64{
		1: &s.Quota, 2: &s.MaxTxnOps, 3: &s.MaxRequestBytes, 4: &s.MinLeaseTTL, 5: &s.MaxLearners, 6: &s.AutoCompaction,
	}
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err != nil {
			return s, err
		}
		to := fields[f.Num]
		if to == nil || f.Type != protowire.VarintType {
			return s, fmt.Errorf("%w: setting %d", ErrUnknownCommand, f.Num)
		}
		*to, b = int64(f.Uint), rest
	}
	return s, s.check()
}

// check rejects invalid settings. It runs on the initial settings as well as on those from
// commands, so that a checkpoint never holds settings that merge would reject.
func (s Settings) check() error {
	if s.MaxTxnOps < 1 || s.MaxTxnOps > math.MaxInt32 || s.MaxRequestBytes < 1 || s.MinLeaseTTL < 1 ||
		s.MaxLearners < 1 || s.MaxLearners > math.MaxInt32 || s.Quota == 0 {
		return fmt.Errorf("%w: %+v", ErrBadSettings, s)
	}
	return nil
}
