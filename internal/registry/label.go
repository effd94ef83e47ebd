package registry

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"strings"

	"golang.org/x/text/unicode/norm"
)

// Label maps a free-text name to the DNS label under which it is stored, ignoring case. A valid
// label is returned unchanged. Any other name gets a hash suffix, so that Web_1, web.1 and web-1
// remain three services. The mapping is stable across releases.
func Label(name string) string {
	name = strings.ToLower(norm.NFC.String(name))
	if name == "" || isName(name) && !isReserved(name) {
		return name
	}
	return HashedLabel(name, name, MaxLabel)
}

// LocalID maps a case-sensitive, free-text ID that is unique on one node to an instance ID. The
// result is NODE-ID, with a hash suffix if that is not a valid label.
func LocalID(node, id string) string {
	id = norm.NFC.String(id)
	joined := node + "-" + id
	if isName(joined) {
		return joined
	}
	return HashedLabel(strings.ToLower(joined), node+"/"+id, MaxLabel)
}

// maxHostLabel leaves room in a label for a hyphen and a port.
const maxHostLabel = MaxLabel - len("-65535")

// HostLabel maps a host name to the first part of a default instance ID. A name that must be cut
// gets a hash suffix, because the names of replicas often differ only at the end.
func HostLabel(host string) string {
	host = strings.ToLower(host)
	label := strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= '0' && r <= '9' {
			return r
		}
		return '-'
	}, host)
	if len(label) > maxHostLabel {
		return HashedLabel(label, host, maxHostLabel)
	}
	return cmp.Or(strings.Trim(label, "-"), "host")
}

// HashedLabel builds a DNS label of at most limit bytes from two parts. The first is the runs of
// letters and digits in text, joined by hyphens. The second is a hash of the argument identity.
func HashedLabel(text, identity string, limit int) string {
	sum := sha256.Sum256([]byte(identity))
	suffix := "-" + hex.EncodeToString(sum[:4])
	words := strings.Join(strings.FieldsFunc(text, func(r rune) bool { return (r < 'a' || r > 'z') && (r < '0' || r > '9') }), "-")
	words = strings.TrimSuffix(words[:min(len(words), limit-len(suffix))], "-")
	return strings.TrimPrefix(words+suffix, "-")
}

// GivenName returns the service name that the user specified: OriginalName if Svc was derived from
// it, and Svc otherwise. Checking the derivation prevents a registrant from using OriginalName to
// make an instance appear under another service's name.
func (i *Instance) GivenName() string {
	if i.OriginalName != "" && Label(i.OriginalName) == i.Svc {
		return i.OriginalName
	}
	return i.Svc
}
