package node

import (
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/keyspace"
)

// isUrgent reports whether a command may overtake the queued commands of its account. Writes of an
// instance's health or drain status are urgent. So is every command that is not an ordinary write:
// logins, lease revocations, compactions and administration.
func isUrgent(kind machine.Kind, body []byte) bool {
	switch kind {
	case machine.Put, machine.DeleteRange:
		return len(body) <= keyspace.MaxReservePut && hasStatusKey(body)
	case machine.Txn:
		return len(body) <= keyspace.MaxReservePut && writesStatus(body)
	}
	return kind != machine.LeaseGrant && kind != machine.Append
}

// hasStatusKey reports whether an encoded put or delete targets a status key, such as an instance's
// health or drain status. These are the keys that keyspace.ClassOfKey recognizes.
func hasStatusKey(request []byte) bool {
	return anyField(request, func(field protowire.Number, value []byte) bool {
		const key = 1
		if field != key {
			return false
		}
		class, _ := keyspace.ClassOfKey(value)
		return class != keyspace.ClassNone
	})
}

// writesStatus reports whether an encoded transaction puts or deletes a status key. The caller has
// validated the transaction, which bounds its depth.
func writesStatus(txn []byte) bool {
	const (
		success, failure    = 2, 3    // fields of TxnRequest
		put, remove, nested = 2, 3, 4 // fields of RequestOp
	)
	return anyField(txn, func(branch protowire.Number, op []byte) bool {
		return (branch == success || branch == failure) && anyField(op, func(field protowire.Number, value []byte) bool {
			return (field == put || field == remove) && hasStatusKey(value) || field == nested && writesStatus(value)
		})
	})
}

// anyField reports whether match returns true for any length-delimited field of an encoded protobuf
// message.
func anyField(message []byte, match func(protowire.Number, []byte) bool) bool {
	for len(message) > 0 {
		f, rest, err := pbwire.Next(message)
		if err != nil {
			return false
		}
		if f.Type == protowire.BytesType && match(f.Num, f.Bytes) {
			return true
		}
		message = rest
	}
	return false
}
