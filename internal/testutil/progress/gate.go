package main

import "io"

// A gate keeps the tests from their slots until every package is ready: it has been linked, and its
// serial tests, which include those that compile, have ended.
type gate struct {
	queue   io.Closer // nil once the gate is open
	waiting int       // the number of packages that are not ready
	ready   map[string]bool
}

func (g *gate) add(e event) {
	// Parallel tests continue after the last serial test of their package.
	if g.queue == nil || g.ready[e.Package] || (e.Action != "cont" && (e.Test != "" || !e.ends())) {
		return
	}
	g.ready[e.Package] = true
	if g.waiting--; g.waiting == 0 {
		g.queue.Close()
		g.queue = nil
	}
}
