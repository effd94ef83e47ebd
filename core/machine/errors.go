package machine

import (
	"errors"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/sequence"
)

// Errors for rejected commands. A rejected command changes nothing, except that ErrNoSpace raises
// an alarm. The errors for invalid requests have the same messages as in etcd.
var (
	ErrEmptyKey          = errors.New("key is not provided")
	ErrKeyNotFound       = errors.New("key not found")
	ErrValueProvided     = errors.New("value is provided")
	ErrLeaseProvided     = errors.New("lease is provided")
	ErrTooManyOps        = errors.New("too many operations in txn request")
	ErrDuplicateKey      = errors.New("duplicate key given in txn request")
	ErrInvalidSortOption = errors.New("invalid sort option")
	ErrNoSpace           = errors.New("database space exceeded; delete or compact, or raise the quota")
	ErrCorrupt           = errors.New("corrupt cluster: a CORRUPT alarm is raised")
	ErrMalformed         = pbwire.ErrMalformed
	ErrBadSettings       = errors.New("bad settings")
	ErrBadVersion        = errors.New("bad cluster version")
	// ErrStaleTerm means that an expiry was proposed by a leader that has since been replaced.
	ErrStaleTerm = errors.New("lease expiry was proposed by a previous leader")
)

// ErrResponseTooLarge means that a txn was executed, but its reads exceed the size limit of a
// response.
var ErrResponseTooLarge = errors.New("the txn was executed, but its ranges overlap so much that the response would be larger than the whole store: read the ranges in separate requests")

// ErrDiverged means that this member's state differs from the majority's at the same index. The
// member must stop, because it would serve wrong data.
var ErrDiverged = errors.New("state has diverged from the majority of members")

// IsFatal reports whether an error from Apply must stop the member.
func IsFatal(err error) bool {
	return errors.Is(err, ErrUnknownCommand) || errors.Is(err, ErrBadEntry) || errors.Is(err, ErrDiverged)
}

// errorCode returns the number that represents err in the running hash. Changing a number requires
// a new hashVersion.
func errorCode(err error) uint64 {
	for code, known := range [...]error{
		1: ErrEmptyKey, 2: ErrKeyNotFound, 3: ErrValueProvided, 4: ErrLeaseProvided, 5: ErrTooManyOps,
		6: ErrDuplicateKey, 7: ErrInvalidSortOption, 8: ErrNoSpace, 9: ErrCorrupt, 10: ErrMalformed,
		11: ErrBadSettings, 12: ErrStaleTerm, 13: mvcc.ErrCompacted, 14: mvcc.ErrFutureRev,
		15: lease.ErrNotFound, 16: lease.ErrExists, 17: lease.ErrTTLTooLarge,
		18: membership.ErrIDRemoved, 19: membership.ErrIDExists, 20: membership.ErrIDNotFound,
		21: membership.ErrPeerURLExists, 22: membership.ErrNotLearner, 23: membership.ErrTooManyLearners,
		24: membership.ErrBadChange, 25: ErrBadVersion, 26: membership.ErrLastVoter,
		27: auth.ErrPermissionDenied, 28: auth.ErrOldRevision, 29: auth.ErrUserEmpty, 30: auth.ErrUserNotFound,
		31: auth.ErrRoleNotFound, 32: auth.ErrUserExists, 33: auth.ErrRoleExists, 34: auth.ErrRoleEmpty,
		35: auth.ErrRoleNotGranted, 36: auth.ErrPermissionNotGiven, 37: auth.ErrPermissionNotGranted,
		38: auth.ErrInvalidManagement, 39: auth.ErrRootUserNotExist, 40: auth.ErrRootRoleNotExist,
		41: auth.ErrNotEnabled, 42: auth.ErrFailed, 43: auth.ErrMalformed,
		44: ErrQuotaExceeded, 45: ErrQuotaInvalid, 46: ErrQuotaNotFound, 47: auth.ErrIdentity,
		49: auth.ErrRoleRefused, 50: sequence.ErrUnrelated,
	} {
		if known != nil && errors.Is(err, known) {
			return uint64(code)
		}
	}
	if _, refused := errors.AsType[*enroll.Refusal](err); refused {
		return 48
	}
	return 255
}
