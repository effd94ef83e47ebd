package keysync

import (
	"errors"
	"slices"
	"strings"
)

// The refusals of a plan that would probably prune keys by mistake. Options.Force overrides them.
var (
	// ErrPruneEmpty means that the file has no keys, as after an export of a mistyped prefix.
	ErrPruneEmpty = errors.New("an empty file would prune keys")
	// ErrPruneSiblings means that the prefix is the name of a folder without its slash, such as
	// /shop, and that keys beside the folder would be deleted, such as /shopping/cart. If a
	// folder's keys were moved to or from such a prefix, any deletion counts.
	ErrPruneSiblings = errors.New("keys beside the file's folder would be pruned")
)

// checkPruning returns a refusal if the plan deletes keys that f was probably not meant to cover.
func (p *Plan) checkPruning(f *File) error {
	var deletions int
	var siblings Warning
	for _, c := range p.Changes {
		if c.Action != Delete {
			continue
		}
		deletions++
		if name, ok := siblingOf(p.Prefix, c.Key); ok {
			siblings.add(name)
		}
	}

	folder := p.Prefix + "/"
	inFolder := func(e entry) bool { return strings.HasPrefix(e.key, folder) }
	switch {
	case deletions > 0 && f.Len() == 0:
		return refuse(ErrPruneEmpty, "the file has no keys, so pruning would delete %s", Keys(deletions))
	case siblings.Count > 0 && slices.ContainsFunc(f.entries, inFolder):
		return refuse(ErrPruneSiblings, "the prefix %s lacks a slash, so pruning would delete %s beside %s (%s)",
			Display(p.Prefix), Keys(siblings.Count), Display(folder), strings.Join(siblings.Examples, ", "))
	case deletions > 0 && f.lostSlash:
		return refuse(ErrPruneSiblings,
			"the prefix %s lacks a slash, so the file's keys would go beside %s, and pruning would delete %s",
			Display(p.Prefix), Display(folder), Keys(deletions))
	case deletions > 0 && f.addedSlash:
		return refuse(ErrPruneSiblings,
			"the file's prefix lacks a slash, so its keys would go under %s, and pruning would delete %s",
			Display(folder), Keys(deletions))
	}
	return nil
}

// CheckSiblings returns [ErrSlashMissing] if the plan's prefix seems to be the name of a key or a
// folder, and the plan changes or deletes keys beside it. Creating such keys loses nothing, and is
// needed after a delete with the same prefix.
func (p *Plan) CheckSiblings() error {
	var siblings Warning
	for _, c := range p.Changes {
		if name, ok := siblingOf(p.Prefix, c.Key); ok && c.Action != Create {
			siblings.add(name)
		}
	}
	if siblings.Count == 0 || !p.isName {
		return nil
	}
	return refuse(ErrSlashMissing, "the prefix %s lacks a slash, so this would change or delete %s beside it (%s)",
		Display(p.Prefix), Keys(siblings.Count), strings.Join(siblings.Examples, ", "))
}

// SuggestsFolder reports whether a key that has the prefix shows that folders are in use there, so
// that the prefix is probably a folder's name. For /shop, both /shop/a and /shopping/a do.
func SuggestsFolder(prefix, key string) bool {
	return endsInName(prefix) && strings.Contains(key[len(prefix):], "/")
}

// siblingOf reports whether a key matches prefix only because that does not end in a slash. It
// returns the key or folder beside the one that prefix names.
func siblingOf(prefix, key string) (name string, ok bool) {
	rest := key[len(prefix):]
	if prefix == "" || strings.HasSuffix(prefix, "/") || rest == "" || rest[0] == '/' {
		return "", false
	}
	if i := strings.IndexByte(rest, '/'); i >= 0 {
		return key[:len(prefix)+i+1], true
	}
	return key, true
}
