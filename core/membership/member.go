package membership

import (
	"cmp"
	"crypto/sha1"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// A Member is one node of the cluster. Its slices are shared and must not be modified.
type Member struct {
	ID         uint64
	Name       string // empty until the member has started for the first time
	PeerURLs   []string
	ClientURLs []string
	IsLearner  bool
}

// Started reports whether the member has ever published its name.
func (m Member) Started() bool { return m.Name != "" }

// storedMember is the JSON form of a member in etcd's "members" bucket.
type storedMember struct {
	ID         uint64   `json:"id"`
	PeerURLs   []string `json:"peerURLs"`
	IsLearner  bool     `json:"isLearner,omitempty"`
	Name       string   `json:"name,omitempty"`
	ClientURLs []string `json:"clientURLs,omitempty"`
}

// MarshalJSON encodes m in the format of etcd's "members" bucket.
func (m Member) MarshalJSON() ([]byte, error) {
	return json.Marshal(storedMember{
		ID: m.ID, PeerURLs: m.PeerURLs, IsLearner: m.IsLearner, Name: m.Name, ClientURLs: m.ClientURLs,
	})
}

// UnmarshalJSON decodes a member written by MarshalJSON or by etcd.
func (m *Member) UnmarshalJSON(b []byte) error {
	var s storedMember
	if err := json.Unmarshal(b, &s); err != nil {
		return err
	}
	*m = Member{ID: s.ID, Name: s.Name, PeerURLs: s.PeerURLs, ClientURLs: s.ClientURLs, IsLearner: s.IsLearner}
	return nil
}

// MemberID derives a member's ID from its peer URLs, the cluster token and, for a member added to a
// running cluster, the Unix time. Initial members pass 0 as the time, so that all compute the same
// IDs.
func MemberID(peerURLs []string, token string, unixSeconds int64) uint64 {
	urls := slices.Sorted(slices.Values(peerURLs))
	s := strings.Join(urls, "") + token
	if unixSeconds != 0 {
		s += strconv.FormatInt(unixSeconds, 10)
	}
	sum := sha1.Sum([]byte(s))
	return binary.BigEndian.Uint64(sum[:8])
}

// ClusterID derives the cluster's ID from the IDs of its initial members.
func ClusterID(memberIDs []uint64) uint64 {
	ids := slices.Sorted(slices.Values(memberIDs))
	b := make([]byte, 0, 8*len(ids))
	for _, id := range ids {
		b = binary.BigEndian.AppendUint64(b, id)
	}
	sum := sha1.Sum(b)
	return binary.BigEndian.Uint64(sum[:8])
}

// FormatID formats an ID as etcd does in output and bucket keys: lower-case hexadecimal without
// leading zeros.
func FormatID(id uint64) string { return strconv.FormatUint(id, 16) }

// ParseID parses the output of FormatID.
func ParseID(s string) (uint64, error) {
	id, err := strconv.ParseUint(s, 16, 64)
	if err != nil {
		return 0, fmt.Errorf("member id %q is not hexadecimal: %w", s, err)
	}
	return id, nil
}

func compareID(m Member, id uint64) int { return cmp.Compare(m.ID, id) }
