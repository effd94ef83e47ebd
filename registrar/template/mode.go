package template

import (
	"io/fs"
	"slices"
	"text/template"
	tree "text/template/parse"
)

// defaultMode returns the mode of a new file without File.Perms. Keys may hold secrets, whereas
// other users' programs must be able to read a list of services.
//
// A file keeps its first mode, so the template's text decides and not a rendering, which may skip
// the branch that reads a key. A template that has failed to load may read anything.
func (j *job) defaultMode() fs.FileMode {
	readsKeys := func(t *template.Template) bool { return t.Tree != nil && callsKeyFunc(t.Root) }
	if j.parsed == nil || slices.ContainsFunc(j.parsed.Templates(), readsKeys) {
		return 0o640
	}
	return 0o644
}

func callsKeyFunc(node tree.Node) bool {
	inBranch := func(b tree.BranchNode) bool {
		return callsKeyFunc(b.Pipe) || callsKeyFunc(b.List) || callsKeyFunc(b.ElseList)
	}

	switch n := node.(type) {
	case *tree.IdentifierNode:
		return new(pass).keyFuncs()[n.Ident] != nil
	case *tree.ListNode:
		return n != nil && slices.ContainsFunc(n.Nodes, callsKeyFunc)
	case *tree.PipeNode:
		return n != nil && slices.ContainsFunc(n.Cmds, func(c *tree.CommandNode) bool {
			return slices.ContainsFunc(c.Args, callsKeyFunc)
		})
	case *tree.ActionNode:
		return callsKeyFunc(n.Pipe)
	case *tree.TemplateNode:
		return callsKeyFunc(n.Pipe)
	case *tree.ChainNode:
		return callsKeyFunc(n.Node)
	case *tree.IfNode:
		return inBranch(n.BranchNode)
	case *tree.RangeNode:
		return inBranch(n.BranchNode)
	case *tree.WithNode:
		return inBranch(n.BranchNode)
	}
	return false
}
