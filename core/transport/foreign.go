package transport

import (
	"errors"
	"strings"
)

// These texts start the reasons for which a member refuses a peer that does not share its data.
// Peers match them, so they must not change.
const (
	otherCluster = "cluster id mismatch"
	// OtherData is for Config.Screen, if both members have the same cluster ID.
	OtherData = "this member has other data of the same cluster"
)

// IsForeign reports whether the last attempt to dial a peer reached a member of another cluster.
func (t *Transport) IsForeign(id uint64) bool {
	p := t.peer(id)
	return p != nil && p.foreign.Load()
}

func isForeignRefusal(err error) bool {
	return errors.Is(err, ErrRefused) &&
		(strings.Contains(err.Error(), otherCluster) || strings.Contains(err.Error(), OtherData))
}
