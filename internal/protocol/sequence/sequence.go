// Package sequence defines how a sequence is stored. A sequence is a numbered series of values
// under a prefix:
//
//	PREFIX log/NUMBER-NONCE   a value; NUMBER has 16 hexadecimal digits, and NONCE 8
//	PREFIX tail               a Tail
//	PREFIX fence              empty; its revision ends the requests that were made before it
//
// The state machine's Append command and clients' conditional writes share this format. The state
// machine depends on exactly what this package accepts, so a change needs a new feature level.
package sequence

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
)

// ErrUnrelated means that a key under the prefix holds something that a sequence would not store.
var ErrUnrelated = errors.New("the prefix holds data that is not part of a sequence")

// DescribeOverrun explains that there are values beyond the number last in the tail, and what to do.
func DescribeOverrun(prefix string, last int64) string {
	return fmt.Sprintf(`%q is missing or ends at number %d, but %q has later keys; delete them, or keep them by `+
		`putting {"seq":N,"bytes":B} in the tail, where N is the last key's hexadecimal number in decimal, `+
		`and B is at least the size of all values`,
		TailKey(prefix), last, LogPrefix(prefix))
}

const (
	// MaxValues limits the values of one request.
	MaxValues = 128
	// maxPrefixBytes limits the copies of the prefix in the keys of one request. The request carries
	// only one copy, so its own size limit does not.
	maxPrefixBytes = 2 << 20
)

// Fits reports whether a request with a prefix of the given length may have so many values.
func Fits(prefixLen, values int) bool {
	return values <= MaxValues && (values <= 1 || prefixLen <= maxPrefixBytes/values)
}

// The names that follow the prefix.
const (
	TailName  = "tail"
	FenceName = "fence"
	LogName   = "log/"
)

// TailKey returns the key of the tail.
func TailKey(prefix string) string { return prefix + TailName }

// FenceKey returns the key of the fence.
func FenceKey(prefix string) string { return prefix + FenceName }

// IsFence reports whether a key and its value look like the fence of a sequence whose prefix ends
// with a slash.
func IsFence(key, value []byte) bool {
	return len(value) == 0 && bytes.HasSuffix(key, []byte("/"+FenceName))
}

// LogPrefix returns the prefix of the values' keys.
func LogPrefix(prefix string) string { return prefix + LogName }

// AppendBound appends the key that sorts between the value with the given number and the one
// before it.
func AppendBound[P string | []byte](b []byte, prefix P, number int64) []byte {
	var digits [8]byte
	binary.BigEndian.PutUint64(digits[:], uint64(number))
	return hex.AppendEncode(append(append(b, prefix...), LogName...), digits[:])
}

// AppendKey appends the key of a value.
func AppendKey[P string | []byte](b []byte, prefix P, number int64, nonce uint32) []byte {
	var digits [4]byte
	binary.BigEndian.PutUint32(digits[:], nonce)
	return hex.AppendEncode(append(AppendBound(b, prefix, number), '-'), digits[:])
}

// ParseKey returns the number and nonce in a key, or false if AppendKey would not write that key.
func ParseKey[K string | []byte](prefix, key K) (number int64, nonce uint32, ok bool) {
	at := len(prefix) + len(LogName)
	if len(key) != at+16+1+8 || string(key[:len(prefix)]) != string(prefix) ||
		string(key[len(prefix):at]) != LogName || key[at+16] != '-' {
		return 0, 0, false
	}
	n, isNumber := parseHex(key[at : at+16])
	random, isNonce := parseHex(key[at+17:])
	return int64(n), uint32(random), isNumber && isNonce && int64(n) >= 0
}

func parseHex[K string | []byte](digits K) (n uint64, ok bool) {
	for i := range len(digits) {
		switch c := digits[i]; {
		case '0' <= c && c <= '9':
			n = n<<4 | uint64(c-'0')
		case 'a' <= c && c <= 'f':
			n = n<<4 | uint64(c-'a'+10)
		default:
			return 0, false
		}
	}
	return n, true
}
