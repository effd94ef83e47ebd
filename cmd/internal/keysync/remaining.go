package keysync

import (
	"bufio"
	"fmt"
	"io"
)

// NeedsSaving reports whether a plan that stopped with the result r may hold the only copy of some
// values. It read them from the cluster's history, and its writes can cause a compaction, which may
// still be under way. See [Plan.ExportRemaining].
func (p *Plan) NeedsSaving(r Result) bool {
	if !p.fromHistory || r.Before == 0 {
		return false
	}
	for _, c := range p.Changes {
		if c.isPending() && c.Action != Delete {
			return true
		}
	}
	return false
}

// ExportRemaining writes the changes that Apply has not made to w, as an export. Like any export, it
// omits leased records. The format has no deletions, so those are comments.
func (p *Plan) ExportRemaining(w io.Writer) error {
	out := bufio.NewWriterSize(w, 64<<10)
	writeHeader(out, p.Prefix, p.Revision)
	fmt.Fprint(out, "# This is only the rest of an undo, so do not import it with --prune.\n\n")
	for _, c := range p.Changes {
		switch {
		case !c.isPending():
		case c.Action == Delete:
			fmt.Fprintf(out, "# not deleted: %q\n", c.Key)
		default:
			e := entry{key: c.Key, value: c.New, flags: c.NewFlags}
			if _, err := out.Write(appendEntry(out.AvailableBuffer(), e)); err != nil {
				return err
			}
		}
	}
	fmt.Fprintln(out, endLine)
	return out.Flush()
}

// isPending reports whether an import could still make the change, which is not known to be made.
func (c *Change) isPending() bool {
	leased := c.kind != itemState && (c.lease != 0 || c.needsLease)
	return !c.made && c.skip == "" && !leased
}
