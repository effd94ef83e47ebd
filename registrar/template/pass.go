package template

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"text/template"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/sdk"
)

// A pass holds the state of one rendering of a template. Its methods are the template's functions
// and cannot take a context, so the context is stored in a field.
type pass struct {
	ctx      context.Context
	w        *worker
	snap     *catalog.Snapshot
	now      time.Time
	heldKeys bool // whether the keys are reused from an earlier rendering
	depth    int  // nesting depth of executeTemplate

	read    map[catalog.ServiceName]bool
	readAll bool
	topics  map[catalog.Topic]bool // the topics that the template reads
	// incomplete is set if the snapshot lacks one of the topics.
	incomplete bool
	// retainable is set if the rendered file would keep listing the instances of some query after
	// they have expired. See pass.retain.
	retainable bool
	lists      map[string][]instance
	rebooting  map[string]bool
	dropped    map[string][]droppedInstance
	remote     map[string]json.RawMessage
	keys       map[span][]sdk.KV
	settings   map[string]int64 // the revision of each value that "config" has returned
	kept       []string
	stale      []string

	// emptyKeys holds the required keys that have a blank value.
	emptyKeys []string
	// demoted is set if an instance that a query selects has answered a check with a failure.
	demoted bool
	// followed is set once a query for services has been answered from a usable registry.
	followed bool
	// missing is the error of a query that has neither a current nor an earlier result.
	missing error
	// loading is set if some query has no result because a remote replica has not been loaded yet.
	loading      bool
	causeUnknown bool // the reason for an instance's removal could not be read
}

func newPass(ctx context.Context, w *worker, snap *catalog.Snapshot) *pass {
	w.keys.begin()
	return &pass{
		ctx: ctx, w: w, snap: snap, heldKeys: w.keys.rev != 0, read: map[catalog.ServiceName]bool{}, topics: map[catalog.Topic]bool{},
		lists: map[string][]instance{}, rebooting: map[string]bool{}, remote: map[string]json.RawMessage{}, keys: map[span][]sdk.KV{},
		now: time.Now(), dropped: map[string][]droppedInstance{}, settings: map[string]int64{},
	}
}

func (p *pass) funcs() template.FuncMap {
	pad := scratch{}
	funcs := template.FuncMap{
		"service": p.service, "services": p.services, "node": p.node, "nodes": p.nodes, "datacenters": p.datacenters,
		"executeTemplate": p.executeTemplate, "scratch": func() scratch { return pad },
	}
	maps.Copy(funcs, p.keyFuncs())
	return funcs
}

// keyFuncs returns the functions that read keys.
func (p *pass) keyFuncs() template.FuncMap {
	return template.FuncMap{
		"key": p.key, "keyExists": p.keyExists, "keyOrDefault": p.keyOrDefault, "config": p.config,
		"ls": p.lister(false, false), "safeLs": p.lister(false, true),
		"tree": p.lister(true, false), "safeTree": p.lister(true, true),
	}
}

func (p *pass) render() ([]byte, error) {
	var out output
	err := p.w.parsed.Funcs(p.funcs()).Execute(&out, nil)
	if errors.Is(err, errReadAgain) {
		p.w.keys.reset()
		*p = *newPass(p.ctx, p.w, p.snap)
		return p.render()
	}
	return out, err
}

const maxDepth = 32

func (p *pass) executeTemplate(name string, data ...any) (string, error) {
	if p.depth++; p.depth > maxDepth {
		return "", fmt.Errorf("templates are nested more than %d deep", maxDepth)
	}
	defer func() { p.depth-- }()
	var out output
	err := p.w.parsed.ExecuteTemplate(&out, name, append(data, nil)[0])
	return string(out), err
}

const maxOutput = 32 << 20

// output is a bounded buffer.
type output []byte

func (o *output) Write(b []byte) (int, error) {
	if len(*o)+len(b) > maxOutput {
		return 0, fmt.Errorf("the output is longer than %d MiB", maxOutput>>20)
	}
	*o = append(*o, b...)
	return len(b), nil
}
