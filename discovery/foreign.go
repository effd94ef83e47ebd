package discovery

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"

	"golang.org/x/text/unicode/norm"
)

// Label maps a free-text name to the DNS label under which it is stored. Case doesn't matter. A name that is a label already stays
// as it is. Any other gets a hash, so that Web_1, web.1 and web-1 remain three services. The mapping never changes.
func Label(name string) string {
	name = strings.ToLower(norm.NFC.String(name))
	if name == "" || isName(name) && !reserved(name) {
		return name
	}
	return hashed(name, name)
}

// LocalID maps a free-text id that is unique on one node to an instance id: NODE-ID, with a hash if that is no label. Case matters.
func LocalID(node, id string) string {
	id = norm.NFC.String(id)
	joined := node + "-" + id
	if isName(joined) {
		return joined
	}
	return hashed(strings.ToLower(joined), node+"/"+id)
}

// hashed joins the letters and digits of text with hyphens, and appends a hash of identity.
func hashed(text, identity string) string {
	sum := sha256.Sum256([]byte(identity))
	suffix := "-" + hex.EncodeToString(sum[:4])
	words := strings.Join(strings.FieldsFunc(text, func(r rune) bool { return (r < 'a' || r > 'z') && (r < '0' || r > '9') }), "-")
	words = strings.TrimSuffix(words[:min(len(words), MaxLabel-len(suffix))], "-")
	return strings.TrimPrefix(words+suffix, "-")
}

// GivenName returns the service's name as it was given: OriginalName if Svc was derived from it,
// and Svc otherwise. A registrant therefore cannot make an instance appear under another service's name.
func (i *Instance) GivenName() string {
	if i.OriginalName != "" && Label(i.OriginalName) == i.Svc {
		return i.OriginalName
	}
	return i.Svc
}
