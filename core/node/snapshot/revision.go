package snapshot

import (
	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/internal/files/vfs"
)

// ReadRevision returns the revision that the store had when a snapshot file was saved. That is above
// Status.Revision if the last change was compacted away, or if a restore raised the revision.
func ReadRevision(fs vfs.FS, file string) (int64, error) {
	r, err := checkpoint.Open(fs, file)
	if err != nil {
		return 0, err
	}
	defer r.Close()

	revision := int64(1)
	raise := func(key []byte) error {
		main, _, _, err := checkpoint.ParseRevisionKey(key)
		revision = max(revision, main)
		return err
	}
	err = r.Each(checkpoint.BucketMeta, func(k, v []byte) error {
		if name := string(k); name == "finishedCompactRev" || name == "scheduledCompactRev" {
			return raise(v)
		}
		return nil
	})
	if err == nil {
		err = r.Each(checkpoint.BucketKey, func(k, _ []byte) error { return raise(k) })
	}
	return revision, err
}
