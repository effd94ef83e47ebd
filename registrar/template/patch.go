package template

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/musterhq/muster/internal/files/atomicfile"
)

// A state is saved up to three times for each change, and its results can be many times as large
// as the output. Large results are therefore written to a base file now and then, and the state file
// holds only how they differ from that:
//
//	template-ID.DIGEST.json   {"lists":{"service web":[{a},{b},{c}]}}
//	template-ID.json          base DIGEST: copy up to {a}, insert {B}, copy from {c}
//
// A base file never changes. It is durable before a state file names it, and is removed only once
// none does.

const (
	// maxInline is the size up to which results stay in the state file.
	maxInline = 32 << 10
	// minCopy is the size below which a part of its own would take more space than the text.
	minCopy = 32
	// digestLength is the number of hexadecimal digits that identify a base file.
	digestLength = 32
)

// A patch describes the JSON form of results.
type patch struct {
	Base  string `json:"base"`
	Parts []part `json:"parts"`
}

// A part stands for Text, followed by Len bytes from the offset From of the base file.
type part struct {
	Text string `json:"text,omitempty"`
	From int    `json:"from,omitempty"`
	Len  int    `json:"len,omitempty"`
}

// encodedResults has no patch if the results belong in the state file.
type encodedResults struct{ patch *patch }

// A baseFile manages the base files of one state file.
type baseFile struct {
	stem string // the beginning of their paths
	// newest is the digest of the base for new patches, and saved that of the base which the state
	// file names. Either may be empty.
	newest, saved string
	// spent is the size of the patches that have been saved since newest was written.
	spent int
	// tidy is set if there are no other base files.
	tidy bool
}

func (b *baseFile) path(id string) string { return b.stem + id + ".json" }

// read returns the content of a base file. Its errors never match fs.ErrNotExist, which would mean
// that there is no state.
func (b *baseFile) read(id string) ([]byte, error) {
	data, err := os.ReadFile(b.path(id))
	if err != nil || digest(data)[:digestLength] != id {
		return nil, fmt.Errorf("%s is missing, unreadable or damaged", b.path(id))
	}
	return data, nil
}

// apply returns the text that the patch of a state file describes.
func (b *baseFile) apply(p *patch) (data []byte, err error) {
	base, err := b.read(p.Base)
	if err != nil {
		return nil, err
	}
	for _, part := range p.Parts {
		if part.From < 0 || part.Len < 0 || part.Len > len(base)-part.From {
			return nil, fmt.Errorf("the patch does not fit %s", b.path(p.Base))
		}
		data = append(append(data, part.Text...), base[part.From:part.From+part.Len]...)
	}
	b.newest, b.saved = p.Base, p.Base
	return data, nil
}

// encode prepares r for the state file. It writes a new base file once the patches have cost as much
// as that does.
func (b *baseFile) encode(r results) (*encodedResults, error) {
	data, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	if len(data) <= maxInline {
		return &encodedResults{}, nil
	}

	var old *encodedResults
	if base, err := b.read(b.newest); err == nil {
		old = &encodedResults{&patch{b.newest, diff(base, data)}}
		if b.spent+2*old.patch.size() < len(data) {
			return old, nil
		}
	}

	id := digest(data)[:digestLength]
	if err := atomicfile.WriteFile(b.path(id), atomicfile.Options{}, data); err != nil {
		if old != nil {
			return old, nil // a nearly full disk may still have room for the patch
		}
		return nil, err
	}
	b.newest, b.spent, b.tidy = id, 0, false
	return &encodedResults{&patch{id, []part{{Len: len(data)}}}}, nil
}

// noteSaved records that the state file holds p, which may be nil, and removes unused base files.
func (b *baseFile) noteSaved(p *patch) {
	before := b.saved
	b.saved = ""
	if p != nil {
		b.saved, b.spent = p.Base, b.spent+p.size()
	}
	if b.tidy && b.saved == before {
		return
	}

	dir, prefix := filepath.Split(b.stem)
	entries, err := os.ReadDir(filepath.Clean(dir))
	b.tidy = err == nil
	for _, e := range entries {
		rest, ours := strings.CutPrefix(e.Name(), prefix)
		if id, _, _ := strings.Cut(rest, "."); ours && len(id) == digestLength && id != b.saved {
			b.tidy = os.Remove(dir+e.Name()) == nil && b.tidy
		}
	}
}

// size returns roughly how many bytes the patch takes as JSON.
func (p *patch) size() (n int) {
	for _, part := range p.Parts {
		n += len(part.Text) + minCopy
	}
	return n
}

// diff describes data in terms of base. It compares the pieces between the ends of JSON objects, so
// it takes linear time and also finds objects that have moved.
func diff(base, data []byte) (parts []part) {
	end := []byte("}")
	offsets, offset := map[string]int{}, 0
	for piece := range strings.SplitAfterSeq(string(base), string(end)) {
		if len(piece) >= minCopy {
			offsets[piece] = offset
		}
		offset += len(piece)
	}

	var text []byte // the pieces since the last part that base lacks
	for piece := range bytes.SplitAfterSeq(data, end) {
		if len(text) == 0 && len(parts) > 0 {
			if last := &parts[len(parts)-1]; bytes.HasPrefix(base[last.From+last.Len:], piece) {
				last.Len += len(piece)
				continue
			}
		}
		if from, found := offsets[string(piece)]; found {
			parts, text = append(parts, part{string(text), from, len(piece)}), text[:0]
		} else {
			text = append(text, piece...)
		}
	}
	if len(text) > 0 {
		parts = append(parts, part{Text: string(text)})
	}
	return parts
}
