package inspect

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/sdk"
)

// A Setting says who uses which value of a key, for the console and "muster ctl config status".
type Setting struct {
	Revision int64           `json:"revision"` // of the stored value; 0 if there is none
	Rollout  *Rollout        `json:"rollout,omitempty"`
	Readers  []SettingReader `json:"readers"`
}

// A Rollout describes a valid offer.
type Rollout struct {
	State   string        `json:"state"` // offering, withdrawing or abandoned
	Summary phrase.Phrase `json:"summary"`
}

// A SettingReader is one process that follows a key.
type SettingReader struct {
	Rank     int64           `json:"rank"`
	Host     string          `json:"host"`
	Program  string          `json:"program"`
	Uses     string          `json:"uses"` // stored, offered, earlier, unreturned, none or unknown
	Revision int64           `json:"revision"`
	Summary  phrase.Phrase   `json:"summary"`
	Notes    []phrase.Phrase `json:"notes,omitempty"`
}

// DescribeSetting describes s at the given time.
func DescribeSetting(s rollout.Status, now time.Time) Setting {
	d := Setting{Revision: s.Stored.Revision, Readers: []SettingReader{}}
	if s.Offer != nil {
		state := "offering"
		if s.Abandoned(now) {
			state = "abandoned"
		} else if s.Offer.Failure != "" {
			state = "withdrawing"
		}
		d.Rollout = &Rollout{state, phrase.New("config."+state,
			"using", len(s.Using(s.Offer.ID)), "count", len(s.Readers), "reason", s.Offer.Failure)}
	}

	silent := map[string]bool{}
	for _, r := range s.Silent() {
		silent[r.Record] = true
	}
	for _, r := range s.Readers {
		d.Readers = append(d.Readers, describeReader(s, r, silent[r.Record]))
	}
	return d
}

func describeReader(s rollout.Status, r rollout.Reader, silent bool) SettingReader {
	d := SettingReader{Rank: r.Rank, Host: r.Host, Program: r.Program, Uses: "earlier", Revision: r.Using}
	switch {
	case r.Malformed:
		d.Uses, d.Program = "unknown", r.Record
	case s.Unreturned(r):
		d.Uses = "unreturned"
	case r.Using == 0:
		d.Uses = "none"
	case r.Using == s.Stored.Revision:
		d.Uses = "stored"
	case s.Offer != nil && r.Using == s.Offer.ID:
		d.Uses = "offered"
	}
	d.Summary = phrase.New("config.uses_"+d.Uses, "rev", r.Using)

	if r.Error != "" {
		d.Notes = append(d.Notes, phrase.New("config.rejects", "reason", r.Error))
	}
	if r.Refusal != "" {
		d.Notes = append(d.Notes, phrase.New("config.refused", "reason", r.Refusal))
	}
	if silent {
		d.Notes = append(d.Notes, phrase.New("config.silent"))
	}
	return d
}

type settingPage struct {
	Head
	Setting
	Count      int  `json:"count"`
	Restricted bool `json:"restricted,omitempty"` // the caller may read the key, but not its records
}

// showSetting lists a key's readers. Those with notes come first, so that the limit does not hide
// them.
func (a *API) showSetting(ctx context.Context, q *query) (any, error) {
	key, limit := q.required("key"), q.limit(MaxLimit)
	r, err := a.readAll(ctx, q, point(key))
	if err != nil {
		return nil, err
	}

	s, ok := a.readSetting(r, key)
	p := settingPage{Head: r.Head, Setting: DescribeSetting(s, time.Now()), Count: len(s.Readers), Restricted: !ok}
	slices.SortStableFunc(p.Readers, func(a, b SettingReader) int { return len(b.Notes) - len(a.Notes) })
	p.Readers = p.Readers[:min(p.Count, limit)]
	return p, nil
}

// readSetting is like [rollout.Read]. It returns false unless the caller may read both the key and
// its records, because a reader's error may quote the value.
func (a *API) readSetting(r *reader, key string) (rollout.Status, bool) {
	offer, reports := configrecord.OfferKey(key), prefix(configrecord.ReportPrefix(key))
	if configrecord.CheckKey(key) != nil || !r.readable(point(key)) || !r.readable(point(offer)) ||
		!r.readable(reports) {
		return rollout.Status{}, false
	}

	v := configrecord.View{Cluster: a.node.ClusterID()}
	for rec := range r.at.Live(point(key)) {
		v.Stored.Revision = rec.ModRevision()
	}
	for rec := range r.at.Live(point(offer)) {
		v.Offer = configrecord.ParseOffer(rec.Value(), rec.CreateRevision(), rec.ModRevision())
	}
	var kvs []sdk.KV
	for rec := range r.at.Live(reports) {
		kvs = append(kvs, sdk.KV{
			Key: string(rec.Key()), Value: rec.Value(), CreateRevision: rec.CreateRevision(), Lease: rec.Lease(),
		})
	}
	return rollout.NewStatus(key, r.at.Rev(), v, kvs), true
}

// unsettledSettings returns the settings that have an offer or may have a reader with a problem. It
// runs at each scrape, so it does not decode the reports of the others.
func (a *API) unsettledSettings(r *reader) (list []rollout.Status) {
	seen := map[string]bool{}
	for rec := range r.at.Live(prefix(configrecord.Root)) {
		key, ok := configrecord.KeyOf(string(rec.Key()))
		if !ok || seen[key] {
			continue
		}

		if stored := r.at.Get([]byte(key)); stored == nil || !isSettled(rec.Value(), stored.ModRevision()) {
			seen[key] = true
			if s, ok := a.readSetting(r, key); ok {
				list = append(list, s)
			}
		}
	}
	return list
}

// isSettled reports whether record is a report of the given revision, with no step and no error.
func isSettled(record []byte, revision int64) bool {
	_, rest, ok := bytes.Cut(record, fmt.Appendf(nil, `"using":%d`, revision))
	return ok && bytes.IndexAny(rest, ",}") == 0 &&
		!bytes.Contains(record, []byte(`"error"`)) && bytes.Contains(record, []byte(`"step":0`))
}
