package cachefile

import (
	"bytes"
	"crypto/sha256"
	"io"
)

// A catalog that follows only some topics saves them in a base file and a [Journal]. The base file
// consists of topicsMagic, one entry and the SHA-256 of both. Each record of the journal is a further
// entry. An entry is a line of JSON and a follow.Frame.

const (
	// TopicsSuffix is appended to the name of a whole copy to name the base file of the topics.
	TopicsSuffix = ".used"

	topicsMagic   = "muster followed topics 1\n"
	maxTopicsSize = 1 << 30
)

// A TopicsBase is the content of a base file of topics.
type TopicsBase []byte

// NewTopicsBase returns the base file for an entry.
func NewTopicsBase(entry []byte) TopicsBase {
	data := append([]byte(topicsMagic), entry...)
	sum := sha256.Sum256(data)
	return append(data, sum[:]...)
}

// ReadTopicsBase reads and verifies a base file. If it is damaged, the error matches [ErrUnusable].
func ReadTopicsBase(path string) (TopicsBase, error) {
	f, size, err := openRegular(path, maxTopicsSize)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b := make(TopicsBase, size)
	if _, err := io.ReadFull(f, b); err != nil {
		return nil, err
	}
	end := len(b) - sha256.Size
	if end < len(topicsMagic) || !bytes.HasPrefix(b, []byte(topicsMagic)) {
		return nil, unusable("it is damaged, or was written by another release")
	}
	if sha256.Sum256(b[:end]) != b.Sum() {
		return nil, unusable("the file is damaged: its checksum is wrong")
	}
	return b, nil
}

// Entry returns the file's entry.
func (b TopicsBase) Entry() []byte { return b[len(topicsMagic) : len(b)-sha256.Size] }

// Sum returns the checksum, which ties a journal to this base.
func (b TopicsBase) Sum() [sha256.Size]byte { return [sha256.Size]byte(b[len(b)-sha256.Size:]) }
