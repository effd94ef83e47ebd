package node

import (
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/wire"
	"github.com/musterhq/muster/internal/reserve"
)

// isUrgent reports whether a command may overtake the queued commands of its own account. That is
// true of health changes and drains, and of all that is not an ordinary write: logins, lease
// revocations, compactions and administration.
func isUrgent(kind machine.Kind, body []byte) bool {
	switch kind {
	case machine.Put, machine.DeleteRange:
		return len(body) <= reserve.MaxPut && hasStatusKey(body)
	case machine.Txn:
		return len(body) <= reserve.MaxPut && writesStatus(body)
	}
	return kind != machine.LeaseGrant
}

// hasStatusKey reports whether an encoded put or delete is for a key that the reserve admits.
func hasStatusKey(request []byte) bool {
	return anyField(request, func(f wire.Field) bool {
		const key = 1
		if f.Num != key {
			return false
		}
		class, _ := reserve.OfKey(f.Bytes)
		return class != reserve.None
	})
}

// writesStatus reports whether an encoded transaction puts or deletes such a key. The caller has
// checked the transaction, which bounds its depth.
func writesStatus(txn []byte) bool {
	const (
		success, failure    = 2, 3    // fields of TxnRequest
		put, remove, nested = 2, 3, 4 // fields of RequestOp
	)
	return anyField(txn, func(op wire.Field) bool {
		return (op.Num == success || op.Num == failure) && anyField(op.Bytes, func(f wire.Field) bool {
			return (f.Num == put || f.Num == remove) && hasStatusKey(f.Bytes) || f.Num == nested && writesStatus(f.Bytes)
		})
	})
}

// anyField reports whether match is true of a field of an encoded message.
func anyField(message []byte, match func(wire.Field) bool) bool {
	for len(message) > 0 {
		f, rest, err := wire.Next(message)
		if err != nil {
			return false
		}
		if match(f) {
			return true
		}
		message = rest
	}
	return false
}
