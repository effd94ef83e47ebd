package differential

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// compare returns the first unexpected difference between two transcripts, or "" if there is none.
// It counts intentional differences in the map excused.
func compare(p Program, etcd, ours transcript, excused map[string]int) string {
	for i, step := range p.Steps {
		a, b := etcd.answers[i].text, ours.answers[i].text
		if a == b {
			continue
		}
		all := differences()
		if d := slices.IndexFunc(all, func(d difference) bool { return d.excuses(step, a, b) }); d >= 0 {
			excused[all[d].name]++
			continue
		}
		sent := ""
		if ours.answers[i].sent != "" {
			sent = "sent   " + ours.answers[i].sent + "\n"
		}
		return "in " + step.Method + fmt.Sprintf(", step %d  %v\n%setcd   %s\nmuster %s\n", i, step, sent, a, b)
	}
	if etcd.model != "" {
		return etcd.model
	}
	if slices.Equal(etcd.watched, ours.watched) {
		return ""
	}
	i := 0
	for i < min(len(etcd.watched), len(ours.watched)) && etcd.watched[i] == ours.watched[i] {
		i++
	}
	from := max(0, i-3)
	show := func(lines []string) string { return strings.Join(lines[from:min(len(lines), i+4)], "\n       ") }
	return fmt.Sprintf("watchers were told other things, from line %d on\netcd   %s\nmuster %s\n", i, show(etcd.watched), show(ours.watched))
}

// A pair is an etcd server and a Muster server that receive the same requests.
type pair struct {
	etcd, ours *server
	requests   int
	answered   map[string]bool // methods that have succeeded on both servers
}

// programs holds the commands that start the two servers.
type programs struct {
	etcd, ours []string
	members    int // size of the Muster cluster
}

func (c programs) start(ctx context.Context, home string) (_ *pair, err error) {
	p := &pair{answered: map[string]bool{}}
	if p.etcd, err = startServer(ctx, "etcd", c.etcd, home, 1); err != nil {
		return nil, err
	}
	p.etcd.model = newModel()
	if p.ours, err = startServer(ctx, "muster", c.ours, home, c.members); err != nil {
		return nil, errors.Join(err, p.etcd.stop())
	}
	return p, nil
}

func (p *pair) stop() error { return errors.Join(p.etcd.stop(), p.ours.stop()) }

// refused matches the start of an error response.
var refused = regexp.MustCompile(`^[A-Z][A-Za-z]+: `)

// run executes a program on both servers concurrently.
func (p *pair) run(ctx context.Context, prog Program) (etcd, ours transcript, err error) {
	done := make(chan error, 1)
	go func() {
		var err error
		etcd, err = p.etcd.run(ctx, prog)
		done <- err
	}()
	ours, err = p.ours.run(ctx, prog)
	p.requests += len(prog.Steps)
	err = errors.Join(<-done, err)
	for i := range min(len(ours.answers), len(etcd.answers)) {
		if !refused.MatchString(ours.answers[i].text) && !refused.MatchString(etcd.answers[i].text) {
			p.answered[prog.Steps[i].Method] = true
		}
	}
	return etcd, ours, err
}

// shrink returns the smallest failing program that it finds within the given number of attempts. It
// removes whole steps first, then parts of requests.
func shrink(prog Program, attempts int, fails func(Program) bool) Program {
	try := func(steps []Step) bool {
		if attempts--; attempts < 0 {
			return false
		}
		return fails(Program{Name: prog.Name, Steps: steps})
	}
	for size := (len(prog.Steps) + 1) / 2; size > 0; size /= 2 {
		for at := len(prog.Steps) - size; at >= 0; at -= size {
			if fewer := slices.Delete(slices.Clone(prog.Steps), at, at+size); try(fewer) {
				prog.Steps = fewer
				at = min(at, len(prog.Steps))
			}
		}
	}
	for i := range prog.Steps {
		for {
			simpler := slices.IndexFunc(simplifications(prog.Steps[i]), func(s Step) bool {
				steps := slices.Clone(prog.Steps)
				steps[i] = s
				if !try(steps) {
					return false
				}
				prog.Steps = steps
				return true
			})
			if simpler < 0 {
				break
			}
		}
	}
	return prog
}

// simplifications returns the variants of s that have one part removed.
func simplifications(s Step) (all []Step) {
	if s.Mangle != 0 || s.Request == nil {
		// Do not simplify a step that corrupts its request. In a smaller request, the corruption
		// would hit different bytes.
		return nil
	}
	cut := func(edit func(m protoreflect.Message)) {
		less := s
		less.Request = proto.Clone(s.Request)
		edit(less.Request.ProtoReflect())
		all = append(all, less)
	}
	var visit func(path func(protoreflect.Message) protoreflect.Message, m protoreflect.Message)
	visit = func(path func(protoreflect.Message) protoreflect.Message, m protoreflect.Message) {
		m.Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
			if !fd.IsList() {
				cut(func(root protoreflect.Message) { path(root).Clear(fd) })
				if fd.Kind() == protoreflect.MessageKind {
					visit(func(root protoreflect.Message) protoreflect.Message { return path(root).Get(fd).Message() }, v.Message())
				}
				return true
			}
			for i := range v.List().Len() {
				cut(func(root protoreflect.Message) {
					list := path(root).Mutable(fd).List()
					for j := i + 1; j < list.Len(); j++ {
						list.Set(j-1, list.Get(j))
					}
					list.Truncate(list.Len() - 1)
				})
				if fd.Kind() == protoreflect.MessageKind {
					visit(func(root protoreflect.Message) protoreflect.Message {
						return path(root).Get(fd).List().Get(i).Message()
					}, v.List().Get(i).Message())
				}
			}
			return true
		})
	}
	visit(func(root protoreflect.Message) protoreflect.Message { return root }, s.Request.ProtoReflect())
	return all
}
