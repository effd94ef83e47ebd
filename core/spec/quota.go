package spec

import (
	"errors"
	"maps"
	"regexp"
	"strconv"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Errors of prefix quotas, which etcd does not have.
var (
	ErrQuotaExceeded = errors.New("prefix quota exceeded")
	ErrQuotaInvalid  = errors.New("invalid prefix quota")
	ErrQuotaNotFound = errors.New("prefix quota not found")
)

// Amount is a number of bytes and a number of keys, in this order. In a limit, -1 means unlimited.
type Amount [2]int64

// Quota limits the live keys under a prefix.
type Quota struct {
	Limit Amount
	// Base is the usage at which the quota's margin begins. The margin is extra space that only
	// privileged writes may use. Base equals the lowest usage since the quota was set, or the limit
	// if that is higher.
	Base Amount
}

// SetQuota adds or replaces the quota of a prefix. Quotas do not overlap.
func (s *State) SetQuota(prefix string, limit Amount) error {
	if prefix == "" {
		return ErrQuotaInvalid
	}
	for other := range s.quotas {
		if other != prefix && (strings.HasPrefix(other, prefix) || strings.HasPrefix(prefix, other)) {
			return ErrQuotaInvalid
		}
	}
	use := s.Use(prefix)
	s.quotas[prefix] = Quota{Limit: limit, Base: Amount{max(limit[0], use[0]), max(limit[1], use[1])}}
	return nil
}

// RemoveQuota removes the quota of a prefix.
func (s *State) RemoveQuota(prefix string) error {
	if _, ok := s.quotas[prefix]; !ok {
		return ErrQuotaNotFound
	}
	delete(s.quotas, prefix)
	return nil
}

// Quotas returns the quotas by prefix. The caller must not modify them.
func (s *State) Quotas() map[string]Quota { return s.quotas }

// waiterMark matches _muster/waiting/v1/REVISION/KEY/NAME.
var waiterMark = regexp.MustCompile(`(?s)^_muster/waiting/v1/([+-]?[0-9]+)/(.+)/([^/]*)$`)

// countsAgainst reports whether key counts against the quota of prefix. The marker key of a waiting
// client counts against the quota of the key that the client waits on.
func countsAgainst(key, prefix string) bool {
	if m := waiterMark.FindStringSubmatch(key); m != nil && len(m[1]) <= 19 && len(m[2]) <= 4096 && len(m[3]) < 1024 {
		if _, err := strconv.ParseInt(m[1], 10, 64); err == nil {
			key = m[2]
		}
	}
	return strings.HasPrefix(key, prefix)
}

// Use returns the size and number of the live keys that count against a prefix.
func (s *State) Use(prefix string) (use Amount) {
	for key, kv := range s.keys {
		if countsAgainst(key, prefix) {
			use[0] += size(kv)
			use[1]++
		}
	}
	return use
}

// fences returns the part of a prefix's usage that the fences of sequences take.
func (s *State) fences(prefix string) (use Amount) {
	for key, kv := range s.keys {
		if countsAgainst(key, prefix) && strings.HasSuffix(key, "/fence") && len(kv.Value) == 0 {
			use[0] += size(kv)
			use[1]++
		}
	}
	return use
}

func size(kv *mvccpb.KeyValue) int64 { return int64(len(kv.GetKey()) + len(kv.GetValue())) }

// lowerBases lowers each quota's Base to the quota's current usage. It never lowers Base below the
// quota's Limit.
func (s *State) lowerBases() {
	for prefix, q := range s.quotas {
		for i, use := range s.Use(prefix) {
			q.Base[i] = max(q.Limit[i], min(q.Base[i], use))
		}
		s.quotas[prefix] = q
	}
}

// checkQuotas tries a write on a copy of the keys. It rejects the write if the size or number of
// the keys under a prefix would grow beyond the quota's limit. A privileged write may exceed the
// limit by its share of the quota's margin. Existing fences are charged to the margin, as far as
// their share of it goes.
func (s *State) checkQuotas(write func(*change)) error {
	if len(s.quotas) == 0 {
		return nil
	}
	after := *s
	// Only the keys need a copy. Appending to after.past does not change the length of s.past.
	after.keys = maps.Clone(s.keys)
	c := change{s: &after}
	write(&c)
	for prefix, q := range s.quotas {
		oldUse, newUse, quarters := s.Use(prefix), after.Use(prefix), s.marginQuarters(&after, prefix)
		if c.fencing {
			quarters = 3
		}
		for i, minMargin := range (Amount{1 << 20, 4096}) {
			quarter := max(2*q.Base[i], minMargin) / 4
			ceiling := q.Limit[i] + min(s.fences(prefix)[i], 3*quarter)
			if quarters > 0 {
				ceiling = q.Base[i] + quarter*quarters
			}
			if q.Limit[i] >= 0 && newUse[i] > oldUse[i] && newUse[i] > ceiling {
				return ErrQuotaExceeded
			}
		}
	}
	return nil
}

var (
	instanceState = regexp.MustCompile(`(?s)^/muster/v1/(?:(?:health|ovr|note)/(.*)|held/(.*)/[^/]*)$`)
	operatorState = regexp.MustCompile(`^/muster/v1/(ovr|note)(-node)?/`)
	linkCursor    = regexp.MustCompile(`^/muster/(far/[^/]*|link/[^/]*/[^/]*/[^/]*)/cursor$`)
	linkLock      = regexp.MustCompile(`^/muster/link/([^/]*/){2,}lock/[^/]*$`)
	queueConsumer = regexp.MustCompile(`/(marks|present|waiting|keepers)/`)
	queuePause    = regexp.MustCompile(`/marks/paused$`)
	queueItem     = regexp.MustCompile(`/(ready|held|dead)/`)
)

// marginQuarters returns how much of a quota's margin a write may use, in quarters. The margin is
// the extra space for privileged writes. The result depends on the kind of key. If the write adds
// or enlarges several keys, the smallest result applies.
func (s *State) marginQuarters(after *State, prefix string) int64 {
	deleted := 0
	for key := range s.keys {
		if countsAgainst(key, prefix) && after.keys[key] == nil {
			deleted++
		}
	}
	least := int64(4)
	for key, kv := range after.keys {
		old := s.keys[key]
		growth := size(kv) - size(old)
		if !countsAgainst(key, prefix) || growth <= 0 {
			continue
		}
		quarters := int64(0)
		switch instance := instanceState.FindStringSubmatch(key); {
		case growth > 64<<10:
		case queuePause.MatchString(key) && size(kv) <= 8<<10 && !strings.HasPrefix(key, "/muster/v1/"):
			quarters = 4
		case instance != nil && s.keys["/muster/v1/inst/"+instance[1]+instance[2]] == nil:
		case operatorState.MatchString(key):
			quarters = 4
		case instance != nil, linkLock.MatchString(key):
			quarters = 3
		case strings.HasPrefix(key, "/muster/v1/inst/"), linkCursor.MatchString(key):
			if old != nil && growth <= 1<<10 {
				quarters = 3
			}
		case strings.HasPrefix(key, "/muster/v1/"):
		case queueConsumer.MatchString(key) && kv.Lease != 0 && len(kv.Value) == 0:
			quarters = 4
		case queueItem.MatchString(key):
			if old == nil {
				// A new queue item may use the margin only if the same write deletes another item.
				deleted--
			}
			quarters = 3
			if strings.Contains(key, "/held/work/") {
				quarters = 4
			}
		}
		least = min(least, quarters)
	}
	if deleted < 0 {
		return 0
	}
	return least
}
