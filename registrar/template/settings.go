package template

import (
	"context"
	"fmt"
	"math"
	"sync"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/sdk"
)

// maxSettings bounds the keys that one template reads with "config", since each needs a lease.
const maxSettings = 32

// config returns the value of a key, or its offered value if the file is trying that.
func (p *pass) config(key string) (string, error) {
	if err := configrecord.CheckKey(key); err != nil {
		return "", err
	}
	if p.settings[key] == 0 && len(p.settings) == maxSettings {
		return "", fmt.Errorf("the template reads more than %d settings: combine them in one key", maxSettings)
	}

	kvs, err := p.get(span{key: key})
	if err != nil {
		return "", err
	}
	if len(kvs) == 0 {
		return "", unknownError(fmt.Sprintf("key %q does not exist: create it with 'muster ctl put'", key))
	}

	if t := p.w.settings.trial; t != nil && t.key == key {
		p.settings[key], p.keys[redactOnly] = t.offer.Revision, []sdk.KV{{Value: t.offer.Data}}
		return p.required(key, t.offer.Data), nil
	}
	p.settings[key] = kvs[0].ModRevision
	return p.required(key, kvs[0].Value), nil
}

// settings holds a file's part in the rollouts of its keys. A worker passes it on to its successor,
// because a reader that left at a reload would fail a rollout.
type settings struct {
	byKey     map[string]*setting
	following sync.WaitGroup
	// stepped receives a signal when a rollout needs an answer or has ended.
	stepped chan struct{}

	// read holds the revision of each value that the last rendering read.
	read map[string]int64
	// trial is the setting whose offer the file is rendered with, or nil.
	trial *setting
	// restoreDue is set if the committed file must return before the next rendering.
	restoreDue bool
	// restored is set while the file is the restored one and its command has yet to succeed.
	restored bool
}

// A setting is one key that a file reads with "config". The goroutine that follows the key's
// rollouts shares only mu with the worker.
type setting struct {
	key      string
	leave    context.CancelFunc
	reported chan struct{} // receives a signal when mu.report changes

	step    int64              // the step to answer, or 0
	offer   configrecord.Value // the offer for which the file is admitted, if any
	refusal string             // why the file refuses that offer
	using   int64              // the revision that the program is taken to use
	saved   int64              // the revision in the committed file

	mu struct {
		sync.Mutex
		view   configrecord.View
		report configrecord.Report
	}
}

// exchange passes the rollout's state to the worker, and returns the worker's last report. Until
// the worker has a verdict, that answers an earlier step, and so counts as silence.
func (s *setting) exchange(v configrecord.View) (report configrecord.Report, stepped bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	_, before := s.mu.view.Admitted(configrecord.Value{})
	_, now := v.Admitted(configrecord.Value{})
	s.mu.view = v
	return s.mu.report, now != before
}

func (s *setting) view() configrecord.View {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.view
}

func (s *setting) setReport(r configrecord.Report) {
	s.mu.Lock()
	changed := s.mu.report != r
	s.mu.report = r
	s.mu.Unlock()

	if changed {
		chanutil.Signal(s.reported)
	}
}

// join makes the file a reader of s.key until s.leave is called.
func (w *worker) join(ctx context.Context, s *setting) {
	ctx, s.leave = context.WithCancel(context.WithoutCancel(ctx))
	wake := w.settings.stepped
	cfg := rollout.ReaderConfig{
		Client: w.cfg.Client, Key: s.key, Host: w.cfg.Node, Program: w.Dest, Logger: w.cfg.Logger, Retry: s.reported,
		Select: func(v configrecord.View) configrecord.Report {
			report, stepped := s.exchange(v)
			if stepped {
				chanutil.Signal(wake)
			}
			return report
		},
	}

	w.settings.following.Go(func() {
		for ctx.Err() == nil {
			_ = rollout.Follow(ctx, cfg) // the key is unreadable, which the file's status reports
			retry.Sleep(ctx, staleRecheck)
		}
	})
}

// report answers for each setting after an update that ended with err. It joins the rollouts of the
// keys that the template reads, and leaves the others.
func (w *worker) report(ctx context.Context, err error) {
	all := w.settings
	for key := range all.read {
		if all.byKey[key] == nil {
			all.byKey[key] = &setting{key: key, reported: make(chan struct{}, 1)}
		}
	}

	applied := err == nil && w.state.Rendered
	for key, s := range all.byKey {
		revision := all.read[key]
		// A failed rendering may not have reached the key, and an offer may skip it only for now.
		if revision == 0 && applied && all.trial == nil {
			s.leave()
			delete(all.byKey, key)
			continue
		}

		if applied {
			s.using = revision
		}
		wait := int32(min(w.Wait.Max.Seconds(), math.MaxInt32))
		r := configrecord.Report{Using: s.using, Step: s.step, Refusal: s.refusal, Wait: wait}
		if err != nil && !isWaiting(err) && revision != 0 && revision != s.using {
			r.Error = err.Error()
		}
		s.setReport(r)

		if s.leave == nil {
			w.join(ctx, s)
		}
	}
}
