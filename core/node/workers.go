package node

import (
	"fmt"
	"runtime"

	"github.com/musterhq/muster/core/replica"
)

// A diskTask is a log write or a function to run on the disk goroutine.
type diskTask struct {
	append *replica.AppendTask
	call   func() error
}

// runDisk is the disk goroutine, which owns the log. It drains its queue, writes every task and
// syncs once for all of them.
func (n *Node) runDisk() {
	var tasks []diskTask
	for {
		var ok bool
		if tasks, ok = n.disk.take(tasks); !ok {
			return
		}
		if err := n.writeLog(tasks); err != nil {
			// The disk's contents are now unknown. Retrying the write could acknowledge entries
			// that a crash would lose, so the member must stop. It can recover only by restarting.
			n.stop(fmt.Errorf("cannot write the log: %w", err))
			return
		}
	}
}

func (n *Node) writeLog(tasks []diskTask) error {
	n.writes = n.writes[:0]
	for _, t := range tasks {
		if t.append == nil {
			continue
		}
		n.writes = append(n.writes, t.append)
		for _, e := range t.append.Entries {
			n.logBytes.Add(int64(len(e.GetData())) + 32)
		}
	}
	if err := n.Write(n.writes); err != nil {
		return err
	}
	for _, t := range tasks {
		if t.append != nil {
			n.inbox.post(event{appended: t.append})
		} else if err := t.call(); err != nil {
			return err
		}
	}
	return nil
}

// runApply is the apply goroutine, which owns the state machine.
func (n *Node) runApply() {
	var tasks []*replica.ApplyTask
	recordCommit := diskTask{call: n.RecordCommit}
	for {
		var ok bool
		if tasks, ok = n.apply.take(tasks); !ok {
			return
		}
		n.cfg.Ticker.Stir()
		written := 0
		for _, t := range tasks {
			done, results, err := n.Apply(t)
			if err != nil {
				n.stop(fmt.Errorf("apply: %w", err))
				return
			}
			if t.Restore != nil {
				n.saveJournalAfterInstall()
				n.checkpointedUsed.Store(n.View().Used)
			}
			written += int(done.Puts + done.Deletes)
			n.counters.applied(&done)
			n.inbox.applied(&done, results)
			if n.Removed() {
				n.leave()
			}
		}
		if !n.solo.Load() { // a single member commits its whole log when it starts
			n.disk.push(recordCommit)
		}
		n.maybeCheckpoint()
		for n.apply.empty() && n.ctx.Err() == nil && n.Background(backgroundStep) {
			runtime.Gosched()
		}
		// Under constant load, compaction must outpace the writes. It takes two steps for a record.
		n.Background(max(backgroundStep, 4*written))
	}
}

const backgroundStep = 2000
