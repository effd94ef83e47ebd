package registry

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/sdk"
)

// parts are the overrides that several authors have set on one instance or node, oldest first.
// They share one key, whose record sums them up, so that readers need neither the list nor a clock:
//
//	{"admin":"drain","until_unix":28800,"by":"ann","parts":[
//	  {"admin":"drain","until_unix":28800,"by":"ann"},{"admin":"drain","until_unix":60,"by":"deploy"}]}
//
// The key's lease ends with the longest drain. An expired part stays in the list, so that its
// author's late resume ends nobody else's drain.
type parts []Override

const (
	// maxParts bounds a record's size, and the attempts to change it while other authors do.
	maxParts = 8
	// maxSkew is how far a record's end may differ from its lease's before the lease is believed.
	maxSkew = 5 * time.Second
)

// ErrDrained refuses a weight that would outlast another author's drain. It would be lost when the
// drain's lease ends.
var ErrDrained = errors.New("the weight would outlast a drain")

// storedParts holds the members of a stored override that [Override] does not interpret.
type storedParts struct {
	Parts []json.RawMessage `json:"parts,omitempty"`
	// Drain is only read. An agent of release 0.9.0 stored the drain beneath a maintenance here,
	// without Parts.
	Drain json.RawMessage `json:"interrupted_drain,omitempty"`
}

// decodeParts returns the parts of a stored override, or none if it is unreadable.
func decodeParts(data []byte) (all parts) {
	var s storedParts
	o, err := DecodeOverride(Ref{}, data)
	if err != nil || json.Unmarshal(data, &s) != nil {
		return nil
	}
	for _, part := range s.Parts {
		all = append(all, decodeParts(part)...)
	}
	if len(all) > 0 {
		return all
	}
	if s.Drain != nil {
		all, o.unknown = decodeParts(s.Drain), ""
	}
	return append(all, o)
}

func (p parts) where(keep func(Override) bool) parts {
	return slices.DeleteFunc(slices.Clone(p), func(o Override) bool { return !keep(o) })
}

func (p parts) except(other parts) parts {
	return p.where(func(o Override) bool { return !slices.Contains(other, o) })
}

func (p parts) by(author string) parts {
	return p.where(func(o Override) bool { return o.By == author })
}

func (p parts) withAdmin(admin string) parts {
	return p.where(func(o Override) bool { return o.Admin == admin })
}

func (p parts) drains() parts { return p.except(p.withAdmin("")) }

func (p parts) live(now time.Time) parts {
	return p.where(func(o Override) bool { return o.UntilUnix > now.Unix() })
}

func byEnd(a, b Override) int { return cmp.Compare(a.UntilUnix, b.UntilUnix) }

// longest returns the drain that ends last, or else the weight. p must not be empty.
func (p parts) longest() Override {
	if drains := p.drains(); len(drains) > 0 {
		p = drains
	}
	return slices.MaxFunc(p, byEnd)
}

// with returns p after o has replaced its author's earlier override and any other weight.
func (p parts) with(o Override, now time.Time) (parts, error) {
	others := p.except(p.by(o.By))
	if o.Admin == "" {
		live := others.drains().live(now)
		if len(live) == 0 {
			return parts{o}, nil
		}
		if drain := live.longest(); o.UntilUnix > drain.UntilUnix {
			return nil, fmt.Errorf("%w (%s): set the weight after the drain, or end the drain first",
				ErrDrained, drain.Describe())
		}
	}
	for i := range others {
		if others[i].Admin == "" { // it stays as an expired part, also for a clock that is behind
			others[i].UntilUnix = min(others[i].UntilUnix, now.Add(-2*maxSkew).Unix())
		}
	}
	return others.plus(o), nil
}

// plus appends o. In a full list, it drops the part that ends first.
func (p parts) plus(o Override) parts {
	if len(p) >= maxParts {
		p = p.except(parts{slices.MinFunc(p, byEnd)})
	}
	return append(p, o)
}

// record returns the override to store: the longest live part, with the strongest state and the
// latest weight. A part must be live.
func (p parts) record(now time.Time) Override {
	if len(p) == 1 {
		return p[0]
	}
	live := p.live(now)
	sum := live.longest()
	for _, o := range live {
		if o.rank() > sum.rank() {
			sum.Admin = o.Admin
		}
		sum.Weight = cmp.Or(o.Weight, sum.Weight)
	}

	var s storedParts
	for _, o := range p {
		s.Parts = append(s.Parts, o.Encode())
	}
	data, _ := json.Marshal(s) // Encode returns valid JSON
	members, _ := DecodeOverride(Ref{}, data)
	sum.unknown = members.unknown
	return sum
}

// A storedOverride is an override's key as it was read.
type storedOverride struct {
	kv    sdk.KV // only Key is set if there is no override
	parts parts
	// agents holds the override instead of parts if it is an [AgentDrain].
	agents parts
	at     time.Time // when it was read
}

// readOverride reads key, and converts the ends of its parts to this host's clock. A writer whose
// clock is wrong would otherwise retime the drains of others.
func readOverride(ctx context.Context, op Operator, key string) (storedOverride, error) {
	res, err := op.Get(ctx, key)
	kv, found := res.First()
	kv.Key = key
	s := storedOverride{kv: kv, parts: decodeParts(kv.Value), at: time.Now()}
	if len(s.parts) == 1 && s.parts[0].IsAgentDrain() {
		s.agents, s.parts = s.parts, nil
	}
	if err != nil || !found || len(s.parts) == 0 {
		return s, err
	}

	left := MaxOverride // a record that was written by hand may have no lease
	if kv.Lease != 0 {
		lease, err := op.TimeToLive(ctx, kv.Lease, false)
		if errors.Is(err, sdk.ErrPermissionDenied) {
			return s, nil
		} else if err != nil && !errors.Is(err, sdk.ErrLeaseNotFound) {
			return s, err
		}
		left, s.at = max(0, lease.Remaining), time.Now()
	}
	sum, _ := DecodeOverride(Ref{}, kv.Value) // it has parts, so it is readable
	if skew := s.at.Add(left).Sub(time.Unix(sum.UntilUnix, 0)); skew.Abs() > maxSkew {
		for i := range s.parts {
			s.parts[i].UntilUnix += int64(skew / time.Second)
		}
	}
	return s, nil
}

var errOverrideChanged = errors.New("others keep changing the override: try again")

// updateOverride reads key and calls write, again if write returns errOverrideChanged.
func updateOverride(ctx context.Context, op Operator, key string, write func(storedOverride) error) error {
	for range 2 * maxParts {
		s, err := readOverride(ctx, op, key)
		if err == nil {
			err = write(s)
		}
		if !errors.Is(err, errOverrideChanged) {
			return err
		}
	}
	return errOverrideChanged
}

func (s storedOverride) unchanged() sdk.Cmp {
	return sdk.CmpMod(s.kv.Key, "=", s.kv.ModRevision)
}

// replace stores next, of which a part must be live, if the key is unchanged and the conditions
// hold. It always takes a new lease, because an enrolled host may end an override on its own lease.
func (s storedOverride) replace(ctx context.Context, op Operator, next parts, conditions ...sdk.Cmp) (Decision, error) {
	d := Decision{Override: next.record(s.at)}
	res, err := putLeased(ctx, op, s.kv.Key, func(time.Time) []byte { return d.Encode() },
		time.Duration(d.UntilUnix-s.at.Unix())*time.Second, sdk.Txn{
			If: append(conditions, s.unchanged()), Else: []sdk.Op{sdk.OpGet(s.kv.Key)},
		})
	if errors.Is(err, errConditionFailed) {
		if kv, _ := res.Results[0].Get.First(); kv.ModRevision != s.kv.ModRevision {
			err = errOverrideChanged
		}
	}
	d.Rev = res.Header.Revision
	return d, err
}

// A Resumption is the result of ending overrides.
type Resumption struct {
	// Ended and Remaining are the unexpired overrides that were ended, and those that still hold.
	Ended, Remaining []Override
	// Rev is the revision of the change, or 0 if nothing changed.
	Rev int64
}

// end removes the chosen parts. If no others are live, it deletes the key and stores the note.
func (s storedOverride) end(
	ctx context.Context, op Operator, chosen parts, noteKey string, n Note,
) (Resumption, error) {
	if len(s.agents) > 0 { // the agent would set it again at once
		return Resumption{Remaining: s.agents}, nil
	}

	rest := s.parts.except(chosen)
	r := Resumption{Ended: chosen.live(s.at), Remaining: rest.live(s.at)}
	if len(r.Remaining) > 0 {
		d, err := s.replace(ctx, op, rest)
		r.Rev = d.Rev
		return r, err
	}

	rev, old, err := deleteWithNoteIf(ctx, op, []sdk.Cmp{s.unchanged()}, noteKey, n, s.kv.Key)
	if err != nil {
		return Resumption{}, err
	}
	r.Rev = rev
	if rev == 0 && s.kv.ModRevision != 0 {
		return Resumption{}, errOverrideChanged
	}
	return r, revokeLease(ctx, op, old.Lease)
}

// Describe returns o for people, as in "drain until 2027-01-05T18:00:00Z by ann: new disk".
func (o *Override) Describe() string {
	what := o.Admin
	if o.Weight != 0 {
		what = strings.TrimSpace(fmt.Sprintf("%s weight %d", what, o.Weight))
	}
	if o.UntilUnix != 0 {
		what += " until " + time.Unix(o.UntilUnix, 0).Format(time.RFC3339)
	}
	if o.By != "" {
		what += " by " + o.By
	}
	if o.Reason != "" {
		what += ": " + o.Reason
	}
	return what
}

// String names each override that was ended or still holds, with its author.
func (r Resumption) String() string {
	var clauses []string
	for _, o := range r.Ended {
		clauses = append(clauses, "ended "+o.Describe())
	}
	for _, o := range r.Remaining {
		clauses = append(clauses, "kept "+o.Describe())
	}
	return strings.Join(clauses, "; ")
}
