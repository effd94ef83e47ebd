package template

import (
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"slices"
	"strconv"
)

// ids are the numeric owner and group of a file.
type ids struct {
	UID int `json:"uid"`
	GID int `json:"gid"`
}

func idsOf(info fs.FileInfo) ids {
	uid, gid := owner(info)
	return ids{uid, gid}
}

func (i ids) String() string { return fmt.Sprintf("%d:%d", i.UID, i.GID) }

// An ownerChange records that a file should belong to Want, but belongs to Got because the agent may
// not give files away.
type ownerChange struct {
	Want ids `json:"want"`
	Got  ids `json:"got"`
}

// locksOut reports whether the change takes read access to a file with the given mode away from a
// user other than root.
func (c ownerChange) locksOut(mode fs.FileMode) bool {
	lostUser := c.Want.UID != c.Got.UID && c.Want.UID != 0
	lostGroup := c.Want.GID != c.Got.GID && c.Want.GID != 0 && mode&0o040 != 0
	return mode&0o004 == 0 && (lostGroup || lostUser && (mode&0o040 == 0 || !isMember(c.Want.UID, c.Got.GID)))
}

// isMember reports whether a user is known to belong to a group.
func isMember(uid, gid int) bool {
	u, err := user.LookupId(strconv.Itoa(uid))
	if err != nil {
		return false
	}
	groups, _ := u.GroupIds() // the primary group counts even if this fails
	return slices.Contains(append(groups, u.Gid), strconv.Itoa(gid))
}

// wantedOwner returns the configured owner and group, which default to old.
func (j *job) wantedOwner(old ids) ids {
	if j.uid >= 0 {
		old.UID = j.uid
	}
	if j.gid >= 0 {
		old.GID = j.gid
	}
	return old
}

// noteOwner compares the owner of the installed file with that of old, the file before the
// rendering, which may be nil. It logs any difference. If a reader has lost access, it records that
// in the state until the owner is restored, configured, or changed by someone else.
func (w *worker) noteOwner(old fs.FileInfo) {
	now, err := os.Lstat(w.Dest)
	earlier := w.state.LostOwner
	w.state.LostOwner = nil
	if old == nil || err != nil {
		return
	}
	c := ownerChange{Want: w.wantedOwner(idsOf(old)), Got: idsOf(now)}
	if earlier != nil && earlier.Got == idsOf(old) {
		// The agent may have been given the permission since.
		c.Want = w.wantedOwner(earlier.Want)
		if os.Lchown(w.Dest, -1, c.Want.GID) == nil {
			c.Got.GID = c.Want.GID
		}
		if os.Lchown(w.Dest, c.Want.UID, -1) == nil {
			c.Got.UID = c.Want.UID
		}
	} else if c.Want != c.Got {
		w.cfg.Logger.Warn("cannot keep the owner and group of a rendered file", "dest", w.Dest, "was", c.Want, "now", c.Got)
	}
	if c.locksOut(now.Mode()) {
		w.state.LostOwner = &c
	}
}

// problem describes the change for the file's status.
func (c ownerChange) problem() error {
	remedy := "add the agent's user to the group (SupplementaryGroups= in its unit), or set the template's user, group or perms"
	if c.Want.GID == c.Got.GID {
		remedy = "restore the owner and let the agent's user write to the file, or set the template's user to the agent's user if the reader has access through the group"
	}
	return fmt.Errorf("the output file was updated, but its owner and group changed from %v to %v, so its reader may have lost access: %s", c.Want, c.Got, remedy)
}
