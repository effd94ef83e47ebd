package enroll

import (
	"fmt"
	"strings"
)

// maxName is the length limit of a DNS label.
const maxName = 63

// IsNodeName reports whether s is a valid node name, which is a lower-case DNS label.
func IsNodeName(s string) bool {
	for i := range len(s) {
		if c := s[i]; (c < 'a' || c > 'z') && (c < '0' || c > '9') && c != '-' {
			return false
		}
	}
	return s != "" && len(s) <= maxName && s[0] != '-' && s[len(s)-1] != '-'
}

// CheckName returns an error unless an identity of kind k may have the name. An agent's name is a
// node name. Other names may also contain upper-case letters and the characters "._@".
func CheckName(k Kind, name string) error {
	if k == Agent {
		if !IsNodeName(name) {
			return fmt.Errorf("%.80q is not a node name: use at most %d of the characters a–z, 0–9 and -, with no - at either end", name, maxName)
		}
		return nil
	}
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-._@"
	if name == "" || len(name) > 4*maxName || name[0] == '-' || strings.Trim(name, allowed) != "" {
		return fmt.Errorf("%.80q is not a valid name: use at most %d letters, digits and the characters -._@, not starting with -", name, 4*maxName)
	}
	return nil
}
