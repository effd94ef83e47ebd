// Package backupstatus defines the record through which a backup runner tells the cluster how its
// archive is doing, and the rules that decide when a backup is late or unverified.
//
//	/muster/backup/archives/<id>   Record   the state of one archive
//	/muster/backup/lock/<id>/…              the lock that picks the archive's runner
//
// A record has no lease, so it outlives its runner. The runner rewrites it when it changes, never
// as a heartbeat; the lease that the record names shows whether the runner is alive. The value is a
// JSON object whose field "v" is the format version. Readers ignore unknown fields and reject other
// versions.
//
// The backup role can write these keys, so a reader must escape a record's texts.
package backupstatus

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/clip"
	"github.com/musterhq/muster/internal/keyspace"
)

// The key prefixes.
const (
	Prefix       = keyspace.Backups // all that a runner writes
	RecordPrefix = keyspace.BackupRecords
	LockPrefix   = keyspace.BackupLocks
)

// The defaults of a runner's limits.
const (
	DefaultLateAfter    = time.Minute
	DefaultVerifyWithin = 7 * 24 * time.Hour
)

const (
	formatVersion = 1
	// maxText is the most bytes in a text of a record.
	maxText = 600
	// maxSize is the size of the largest value that is decoded. It leaves room for eight texts of
	// which JSON escapes every byte.
	maxSize = 32 << 10
)

// IsID reports whether id has the form of an archive's ID, which is safe in a command or a URL.
func IsID(id string) bool {
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-"
	return id != "" && len(id) <= 64 && id[0] != '-' && strings.Trim(id, allowed) == ""
}

// Key returns the key of an archive's record.
func Key(id string) string { return RecordPrefix + id }

// LockName returns the name of an archive's lock, for package lock.
func LockName(id string) string { return LockPrefix + id }

// A Record is the state of one archive.
type Record struct {
	Destination string `json:"destination"` // without secrets
	// Endpoint is the URL of the S3 server, unless that is Amazon's.
	Endpoint string `json:"endpoint,omitempty"`
	Host     string `json:"host,omitempty"`
	// Lease is the lease with which the runner holds the archive's lock.
	Lease int64 `json:"lease,omitempty,string"`
	// FailingSince is when the runner began to fail or to fall behind. It is zero while all is well.
	FailingSince time.Time `json:"failing_since,omitzero"`
	Reason       string    `json:"reason,omitempty"`
	// BaseFailingSince and BaseReason are the same for a base without which the backup still works.
	BaseFailingSince time.Time `json:"base_failing_since,omitzero"`
	BaseReason       string    `json:"base_reason,omitempty"`
	// Lost is when history was last found to be missing or damaged, and Loss names it. Loss is
	// cleared when the operator dismisses the report.
	Lost time.Time `json:"lost,omitzero"`
	Loss string    `json:"loss,omitempty"`
	// Missing is the number of entries and bases that the listing lacks. A rise is a new loss.
	Missing uint64 `json:"missing,omitempty,string"`
	// Shared is when another cluster was last seen to write the archive, and Sharing says how.
	// Sharing is cleared like Loss.
	Shared  time.Time `json:"shared,omitzero"`
	Sharing string    `json:"sharing,omitempty"`
	// FirstBackup is when the archive first held a base. Until then there is nothing to verify.
	FirstBackup time.Time `json:"first_backup,omitzero"`
	// Verified and VerifyFailed are the times of the last successful and the last failed
	// verification. VerifyReason says why the latter failed.
	Verified     time.Time `json:"verified,omitzero"`
	VerifyFailed time.Time `json:"verify_failed,omitzero"`
	VerifyReason string    `json:"verify_reason,omitempty"`
	// Verifying is set while the runner verifies the archive, or is about to.
	Verifying bool `json:"verifying,omitempty"`
	// Recipients is a digest of the keys for which the newest base is encrypted. A runner with other
	// keys takes a new base.
	Recipients string `json:"recipients,omitempty"`
	// Rekeyed is when the recipients last changed. Earlier verifications say nothing about them.
	Rekeyed time.Time `json:"rekeyed,omitzero"`
	// LateAfter is how long the runner may be gone or failing. Zero means [DefaultLateAfter].
	LateAfter time.Duration `json:"late_after,omitempty,string"`
	// VerifyWithin is the greatest age of the last successful verification. If it is zero, only a
	// failed verification is reported.
	VerifyWithin time.Duration `json:"verify_within,omitempty,string"`
}

// Location returns the destination with its server.
func (r *Record) Location() string {
	if r.Endpoint == "" {
		return r.Destination
	}
	return r.Destination + " on " + r.Endpoint
}

// stored is the JSON form of a Record.
type stored struct {
	Version int `json:"v"`
	Record
}

// normalize shortens long texts, and converts times to whole seconds in UTC.
func (r *Record) normalize() {
	for _, text := range []*string{&r.Destination, &r.Host, &r.Reason, &r.VerifyReason, &r.Endpoint, &r.BaseReason, &r.Loss, &r.Sharing} {
		*text = clip.Within(*text, maxText)
	}
	for _, t := range []*time.Time{&r.FailingSince, &r.FirstBackup, &r.Verified, &r.VerifyFailed, &r.BaseFailingSince, &r.Lost, &r.Rekeyed, &r.Shared} {
		*t = t.UTC().Truncate(time.Second)
		if t.Year() < 1970 || t.Year() > 9999 {
			*t = time.Time{}
		}
	}
}

// Encode returns the stored form of r. Equal records have equal encodings.
func Encode(r Record) []byte {
	// Rounding must not hide a success that follows a failure within one second.
	if second := r.Verified.Truncate(time.Second); r.Verified.After(r.VerifyFailed) && !second.After(r.VerifyFailed) {
		r.VerifyFailed = second.Add(-time.Second)
	}
	r.normalize()
	value, _ := json.Marshal(stored{formatVersion, r}) // fails only for times that normalize removes
	return value
}

// Decode parses a stored value. The texts of the result have a bounded length.
func Decode(value []byte) (Record, error) {
	if len(value) > maxSize {
		return Record{}, fmt.Errorf("malformed record: it has %d bytes, and the limit is %d", len(value), maxSize)
	}
	var s stored
	err := json.Unmarshal(value, &s)
	switch {
	case s.Version != formatVersion && (err == nil || s.Version != 0):
		return Record{}, fmt.Errorf("record has format version %d, but this release reads version %d", s.Version, formatVersion)
	case err != nil:
		return Record{}, fmt.Errorf("malformed record: %w", err)
	}
	s.normalize()
	return s.Record, nil
}
