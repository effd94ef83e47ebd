package discovery

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/sdk"
)

// The words of Override.Admin.
const (
	AdminDrain       = "drain"
	AdminMaintenance = "maintenance"
)

// Override is what an operator has decided about an instance. It is stored apart from the instance, so no restart of a
// registrar or of the service undoes it, and always has an end: it hangs on a lease of its own that nobody renews.
type Override struct {
	// Admin takes the instance out of traffic: AdminDrain or AdminMaintenance. Empty: it stays in.
	Admin string
	// Weight replaces the instance's and its endpoints' weights; 0 leaves them.
	Weight uint32
	// UntilUnix is when it ends, in seconds since 1970: for people to read, the lease decides.
	UntilUnix int64
	// By says who decided, Reason why.
	By, Reason string

	unknown string
}

// Validate checks an override.
func (o *Override) Validate() error {
	var p problems
	switch o.Admin {
	case AdminDrain, AdminMaintenance:
	case "":
		if o.Weight == 0 {
			p.add("override", "changes nothing", "give drain, maintenance or a weight above 0")
		}
	default:
		p.add("admin", fmt.Sprintf("%q is unknown", clip(o.Admin)), "use drain or maintenance")
	}
	p.weight("weight", o.Weight)
	p.text("by", o.By, MaxText)
	p.text("reason", o.Reason, MaxText)
	return p.err()
}

// status is what the override makes of an instance, whatever that says of itself; false if it leaves that alone.
func (o *Override) status() (Status, bool) {
	switch {
	case o == nil || o.Admin == "":
		return StatusUnknown, false
	case o.Admin == AdminMaintenance:
		return StatusMaintenance, true
	case o.Admin == AdminDrain:
		return StatusDraining, true
	}
	return StatusUnknown, true // a newer release's word
}

// rank orders decisions by how strong they are.
func (o *Override) rank() int {
	switch {
	case o == nil || o.Admin == "":
		return 0
	case o.Admin == AdminDrain:
		return 1
	}
	return 2
}

// OnNode is what counts for an instance of which o was decided, nil for nothing, on a node of which that was: the stronger of
// the two.
func (o *Override) OnNode(node string, decided *Override) *Override {
	if decided.rank() <= o.rank() {
		return o
	}
	both := *decided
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
	e.shut(o.unknown)
	return e.b
}

// adminUnreadable takes an instance out of traffic, as each word does that this release doesn't know.
const adminUnreadable = "unreadable"

// DecodeOverride reads the value stored at ref's override key. Beside an error it returns an override that takes the
// instance out of traffic: an operator has decided something, and it isn't known what.
func DecodeOverride(ref Ref, data []byte) (Override, error) {
	var o Override
	s, err := document(data)
	if err == nil {
		err = object(s, o.member)
	}
	if err != nil {
		return Override{Admin: adminUnreadable}, fmt.Errorf("override of %s: %w", ref, err)
	}
	return o, nil
}

func (o *Override) member(key, val string) (err error) {
	switch key {
	case "admin":
		o.Admin, err = text(val)
	case "weight":
		o.Weight, err = u32(val)
	case "until_unix", "untilUnix":
		o.UntilUnix, err = i64(val)
	case "by":
		o.By, err = text(val)
	case "reason":
		o.Reason, err = text(val)
	default:
		keep(&o.unknown, key, val)
	}
	return err
}

// Operator is what overriding needs of the store; *sdk.Client has it.
type Operator interface {
	Store
	Grant(ctx context.Context, ttl time.Duration, opts ...sdk.Option) (sdk.Lease, error)
	Revoke(ctx context.Context, id int64) error
}

// The bounds of how long an override lasts.
const (
	DefaultOverride = 24 * time.Hour
	MaxOverride     = 366 * 24 * time.Hour
)

// ErrNotRegistered: there is no such instance.
var ErrNotRegistered = errors.New("instance is not registered")

// Decision is an override as it was stored.
type Decision struct {
	Override
	Rev int64
}

// SetOverride overrides an instance for d, in place of an earlier override. For a full store, see ErrRemoved.
func SetOverride(ctx context.Context, op Operator, ref Ref, o Override, d time.Duration) (Decision, error) {
	s, err := override(ctx, op, ref.OverrideKey(), o, d, sdk.CmpVersion(ref.InstanceKey(), ">", 0))
	if errors.Is(err, errUnmet) {
		err = fmt.Errorf("%w: %s", ErrNotRegistered, ref)
	}
	if errors.Is(err, sdk.ErrNoSpace) && o.Admin != "" {
		s.UntilUnix = 0
		s.Rev, err = removeDrained(ctx, op, ref, err)
	}
	return s, err
}

// SetNodeOverride overrides all that runs on a node, now and later, for d. It has no weight. For a full store, see ErrRemoved.
func SetNodeOverride(ctx context.Context, op Operator, node string, o Override, d time.Duration) (Decision, error) {
	var p problems
	p.name("node", node)
	if o.Weight != 0 || o.Admin == "" {
		p.add("override", "gives a node no state", "use drain or maintenance; instances have weights")
	}
	if err := p.err(); err != nil {
		return Decision{Override: o}, err
	}
	s, err := override(ctx, op, NodeOverrideKey(node), o, d)
	if errors.Is(err, sdk.ErrNoSpace) {
		s.UntilUnix = 0
		s.Rev, err = removeDrainedNode(ctx, op, node, err)
	}
	return s, err
}

// errUnmet: an override's condition doesn't hold.
var errUnmet = errors.New("condition doesn't hold")

func override(ctx context.Context, op Operator, key string, o Override, d time.Duration, conditions ...sdk.Cmp) (Decision, error) {
	s := Decision{Override: o}
	if err := o.Validate(); err != nil {
		return s, err
	}
	if d < time.Second || d > MaxOverride {
		return s, &FieldError{"for", fmt.Sprintf("%v is out of range", d), fmt.Sprintf("use 1s to %v", MaxOverride)}
	}
	res, err := putLeased(ctx, op, key, func(end time.Time) []byte {
		s.UntilUnix = end.Unix()
		return s.Encode()
	}, d, sdk.Txn{If: conditions})
	s.Rev = res.Header.Revision
	return s, err
}

// putLeased stores a value under a lease of its own, which nobody renews, in place of an earlier one, together with what else the
// transaction does. The error is errUnmet if its conditions don't hold.
func putLeased(ctx context.Context, op Operator, key string, value func(end time.Time) []byte, d time.Duration, t sdk.Txn) (sdk.TxnResult, error) {
	lease, err := grantForOperator(ctx, op, d)
	if err != nil {
		return sdk.TxnResult{}, err
	}
	t.Then = append(t.Then, sdk.OpGet(key), sdk.OpPut(key, value(time.Now().Add(lease.TTL)), sdk.WithLease(lease.ID)))
	res, err := op.Txn(ctx, t)
	switch {
	case errors.Is(err, sdk.ErrUnknownOutcome):
		return res, err // it may stand: then the lease ends it
	case err != nil:
		return res, errors.Join(err, op.Revoke(context.WithoutCancel(ctx), lease.ID))
	case !res.Succeeded:
		return res, errors.Join(errUnmet, op.Revoke(ctx, lease.ID))
	}
	old, _ := res.Results[len(t.Then)-2].Get.First()
	return res, release(ctx, op, old.Lease)
}

// EndOverride ends an override before its time, notes who did so and why, and returns the revision at which it ended, 0 if there
// was none.
func EndOverride(ctx context.Context, op Operator, ref Ref, by, reason string) (int64, error) {
	return endOverride(ctx, op, ref.OverrideKey(), ref.NoteKey(), by, reason)
}

// EndNodeOverride does so for a node.
func EndNodeOverride(ctx context.Context, op Operator, node, by, reason string) (int64, error) {
	return endOverride(ctx, op, NodeOverrideKey(node), nodeNotePrefix+node, by, reason)
}

func endOverride(ctx context.Context, op Operator, key, noteKey, by, reason string) (int64, error) {
	rev, old, err := remove(ctx, op, noteKey, Note{Did: DidResume, By: by, Reason: reason}, key)
	if err != nil || rev == 0 {
		return 0, err
	}
	return rev, release(ctx, op, old.Lease)
}

// release ends the lease of an override that is gone, which had no other key.
func release(ctx context.Context, op Operator, lease int64) error {
	if lease == 0 {
		return nil
	}
	if err := op.Revoke(ctx, lease); !errors.Is(err, sdk.ErrLeaseNotFound) {
		return err
	}
	return nil
}
