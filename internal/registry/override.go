package registry

import (
	"context"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/sdk"
)

// The values of Override.Admin.
const (
	AdminDrain       = "drain"
	AdminMaintenance = "maintenance"
)

// An Override is an operator's change to the state or weight of an instance. It has its own key, so
// it survives restarts of the registrar and the service. Every override eventually expires, because
// its lease is never renewed, except while an agent holds an [AgentDrain].
type Override struct {
	// Admin is AdminDrain or AdminMaintenance to take the instance out of traffic, or empty to
	// leave it in.
	Admin string
	// Weight, if not 0, replaces the weights of the instance and its endpoints.
	Weight uint32
	// UntilUnix is the expiry time in Unix seconds. It is informational; the lease determines the
	// actual expiry.
	UntilUnix int64
	// By and Reason record the author and the reason.
	By, Reason string

	unknown string
}

// Validate reports all invalid fields of the override.
func (o *Override) Validate() error {
	var p problems
	switch o.Admin {
	case AdminDrain, AdminMaintenance:
	case "":
		if o.Weight == 0 {
			p.add("override", "changes nothing", "specify drain, maintenance or a weight above 0")
		}
	default:
		p.add("admin", fmt.Sprintf("%q is unknown", clip(o.Admin)), "use drain or maintenance")
	}
	p.weight("weight", o.Weight)
	p.text("by", o.By, MaxText)
	p.text("reason", o.Reason, MaxText)
	return p.err()
}

// status returns the status that o forces on an instance, and false if it forces none.
func (o *Override) status() (Status, bool) {
	switch {
	case o == nil || o.Admin == "":
		return StatusUnknown, false
	case o.Admin == AdminMaintenance:
		return StatusMaintenance, true
	case o.Admin == AdminDrain:
		return StatusDraining, true
	}
	return StatusUnknown, true // a value from a newer release
}

// rank orders overrides by precedence.
func (o *Override) rank() int {
	switch {
	case o == nil || o.Admin == "":
		return 0
	case o.Admin == AdminDrain:
		return 1
	}
	return 2
}

// OnNode returns the effective override of an instance. o is the instance's override and
// nodeOverride is the override of its node; either may be nil. The stronger one applies
// (maintenance over drain), and the weight of o is kept.
func (o *Override) OnNode(node string, nodeOverride *Override) *Override {
	if nodeOverride.rank() <= o.rank() {
		return o
	}
	both := *nodeOverride
	both.Reason = strings.TrimSuffix("node "+node+": "+both.Reason, ": ")
	if o != nil {
		both.Weight = o.Weight
	}
	return &both
}

// Encode returns the stored form.
func (o *Override) Encode() []byte {
	e := encoder{b: make([]byte, 0, 128)}
	e.open()
	e.text("admin", o.Admin)
	e.uint("weight", uint64(o.Weight))
	e.int("until_unix", o.UntilUnix)
	e.text("by", o.By)
	e.text("reason", o.Reason)
	e.close(o.unknown)
	return e.b
}

// adminUnreadable is the Admin value of an override that cannot be decoded. Like any unknown value,
// it takes the instance out of traffic.
const adminUnreadable = "unreadable"

// DecodeOverride decodes the value stored at ref's override key. On error it also returns an
// override that takes the instance out of traffic, because the operator's intent is unknown.
func DecodeOverride(ref Ref, data []byte) (Override, error) {
	var s storedOverrideValue
	if err := decodeRecord(data, &s, &s.Unknown); err != nil {
		return Override{Admin: adminUnreadable}, fmt.Errorf("override of %s: %w", ref, err)
	}
	return Override{
		Admin: s.Admin, Weight: s.Weight, UntilUnix: s.UntilUnix, By: s.By, Reason: s.Reason,
		unknown: unknownText(s.Unknown),
	}, nil
}

type storedOverrideValue struct {
	Admin     string         `json:"admin"`
	Weight    uint32         `json:"weight"`
	UntilUnix int64          `json:"until_unix" alias:"untilUnix"`
	By        string         `json:"by"`
	Reason    string         `json:"reason"`
	Unknown   jsontext.Value `json:",embed"`
}

// Operator is the store interface needed to set overrides. *sdk.Client implements it.
type Operator interface {
	Store
	Grant(ctx context.Context, ttl time.Duration, opts ...sdk.Option) (sdk.Lease, error)
	Revoke(ctx context.Context, id int64) error
	TimeToLive(ctx context.Context, id int64, withKeys bool) (sdk.LeaseInfo, error)
}

// The default and maximum duration of an override.
const (
	DefaultOverride = 24 * time.Hour
	MaxOverride     = 366 * 24 * time.Hour
)

// ErrNotRegistered is returned for an instance that does not exist.
var ErrNotRegistered = errors.New("instance is not registered")

// isKept reports whether an instance has expired but may still get traffic. It reports false if the
// user may not read that.
func isKept(ctx context.Context, s Store, ref Ref) bool {
	r, err := s.Get(ctx, ref.keptKey())
	return err == nil && len(r.KVs) > 0
}

// A Decision is a stored override and the revision at which it was written.
type Decision struct {
	Override
	Rev int64
}

// SetOverride sets an override on an instance for the duration d. It replaces its author's earlier
// override and any weight, but the drains of others hold, and the result sums them all up. A weight
// that would outlast such a drain fails with ErrDrained.
//
// An instance that is not registered can be drained while it has an override, so that its drain can
// be extended after it has stopped. See ErrRemoved for what happens if the store is full.
func SetOverride(ctx context.Context, op Operator, ref Ref, o Override, d time.Duration) (Decision, error) {
	s, err := putOverride(ctx, op, ref.OverrideKey(), o, d, sdk.CmpVersion(ref.InstanceKey(), ">", 0))
	if errors.Is(err, errConditionFailed) && o.Admin != "" {
		if old, readErr := op.Get(ctx, ref.OverrideKey()); readErr != nil {
			err = readErr
		} else if len(old.KVs) > 0 {
			s, err = putOverride(ctx, op, ref.OverrideKey(), o, d, sdk.CmpVersion(ref.OverrideKey(), ">", 0))
		}
	}
	if errors.Is(err, errConditionFailed) && o.Admin != "" && isKept(ctx, op, ref) {
		s, err = putOverride(ctx, op, ref.OverrideKey(), o, d)
	}
	if errors.Is(err, errConditionFailed) {
		err = fmt.Errorf("%w: %s", ErrNotRegistered, ref)
	}
	if errors.Is(err, sdk.ErrNoSpace) && o.Admin != "" {
		s.UntilUnix = 0
		s.Rev, err = removeDrained(ctx, op, ref, err)
	}
	return s, err
}

// SetNodeOverride sets an override on all current and future instances of a node for the duration
// d, as SetOverride does. It cannot set a weight. See ErrRemoved for what happens if the store is
// full.
func SetNodeOverride(ctx context.Context, op Operator, node string, o Override, d time.Duration) (Decision, error) {
	var p problems
	p.name("node", node)
	if o.Weight != 0 || o.Admin == "" {
		p.add("override", "is not valid for a node", "use drain or maintenance; weights apply only to instances")
	}
	if err := p.err(); err != nil {
		return Decision{Override: o}, err
	}
	s, err := putOverride(ctx, op, NodeOverrideKey(node), o, d)
	if errors.Is(err, sdk.ErrNoSpace) {
		s.UntilUnix = 0
		s.Rev, err = removeDrainedNode(ctx, op, node, err)
	}
	return s, err
}

var errConditionFailed = errors.New("transaction condition failed")

func putOverride(ctx context.Context, op Operator, key string, o Override, d time.Duration, conditions ...sdk.Cmp) (Decision, error) {
	s := Decision{Override: o}
	if err := o.Validate(); err != nil {
		return s, err
	}
	if d < time.Second || d > MaxOverride {
		return s, &FieldError{"for", fmt.Sprintf("%v is out of range", d), fmt.Sprintf("use 1s to %v", MaxOverride)}
	}
	err := updateOverride(ctx, op, key, func(old storedOverride) error {
		o.UntilUnix = old.at.Unix() + int64((d+time.Second-1)/time.Second)
		next, err := old.parts.with(o, old.at)
		if err == nil {
			s, err = old.replace(ctx, op, next, conditions...)
		}
		return err
	})
	return s, err
}

// putLeased grants a lease of duration d, adds a put of key under that lease to the transaction t,
// and runs t. It then revokes the key's previous lease. It returns errConditionFailed if the
// comparisons of t fail.
func putLeased(ctx context.Context, op Operator, key string, value func(end time.Time) []byte, d time.Duration, t sdk.Txn) (sdk.TxnResult, error) {
	lease, err := grantForOperator(ctx, op, d)
	if err != nil {
		return sdk.TxnResult{}, err
	}
	t.Then = append(t.Then, sdk.OpGet(key), sdk.OpPut(key, value(time.Now().Add(lease.TTL)), sdk.WithLease(lease.ID)))
	res, err := op.Txn(ctx, t)
	switch {
	case errors.Is(err, sdk.ErrUnknownOutcome):
		return res, err // do not revoke the lease, because the put may have been applied
	case err != nil:
		return res, errors.Join(err, op.Revoke(context.WithoutCancel(ctx), lease.ID))
	case !res.Succeeded:
		return res, errors.Join(errConditionFailed, op.Revoke(ctx, lease.ID))
	}
	old, _ := res.Results[len(t.Then)-2].Get.First()
	return res, revokeLease(ctx, op, old.Lease)
}

// EndOverride ends the override that the author by has set on an instance. If there is none, it ends
// those of all authors. It stores a [Note] once no override is left.
func EndOverride(ctx context.Context, op Operator, ref Ref, by, reason string) (Resumption, error) {
	return endOverride(ctx, op, ref.OverrideKey(), ref.NoteKey(), by, reason)
}

// EndNodeOverride is like EndOverride for the override of a node.
func EndNodeOverride(ctx context.Context, op Operator, node, by, reason string) (Resumption, error) {
	return endOverride(ctx, op, NodeOverrideKey(node), keyspace.NodeNotes+node, by, reason)
}

func endOverride(ctx context.Context, op Operator, key, noteKey, by, reason string) (r Resumption, err error) {
	note := Note{Did: DidResume, By: by, Reason: reason}
	if err := note.validate(); err != nil {
		return r, err
	}
	err = updateOverride(ctx, op, key, func(s storedOverride) (err error) {
		chosen := s.parts.by(by)
		if len(chosen) == 0 {
			chosen = s.parts
		}
		r, err = s.end(ctx, op, chosen, noteKey, note)
		return err
	})
	return r, err
}

// revokeLease revokes the lease of a key that was replaced or deleted. It ignores lease 0 and
// leases that no longer exist. It also ignores a refusal, because an enrolled agent and an operator
// may not revoke each other's empty leases. Such a lease expires on its own.
func revokeLease(ctx context.Context, op Operator, lease int64) error {
	if lease == 0 {
		return nil
	}
	if err := op.Revoke(ctx, lease); !errors.Is(err, sdk.ErrLeaseNotFound) && !errors.Is(err, sdk.ErrPermissionDenied) {
		return err
	}
	return nil
}
