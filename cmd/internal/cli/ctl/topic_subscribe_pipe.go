package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/pipeout"
	"github.com/musterhq/muster/recipes/topic"
)

// saveInterval is the pause between two saves of a cursor that follows a pipe's reader.
const saveInterval = 100 * time.Millisecond

// pipeMessages prints messages to a pipe, and saves the cursor as far as the reader has taken them.
func (s *subscriber) pipeMessages(ctx context.Context, pipe *pipePrinter) error {
	receiving, stop := context.WithCancel(ctx)
	defer stop()
	saver := startCursorSaver(stop, func(m topic.Message) error { return s.topic.Save(ctx, s.cursor, m) })

	var unread []topic.Message // more than one only while the reader is idle
	recordRead := func() {
		if read := len(unread) - pipe.Unread(); read > 0 {
			saver.record(unread[read-1])
			unread = unread[read:]
		}
	}
	err := s.receive(receiving, func(m topic.Message) error {
		var r result // a gap prints nothing, but must not be saved before the messages that precede it
		if m.Missed == 0 {
			r = messageResult{m.Seq, m.Revision, m.Value}
		}
		m.Value = nil
		unread = append(unread, m)
		defer recordRead()
		return pipe.print(receiving, r)
	})

	recordRead()
	if receiving.Err() != nil {
		err = nil
	} else if err == nil && len(unread) > 0 { // the count is reached, and the reader waits for the exit
		saver.record(unread[len(unread)-1])
	}
	if err = cmp.Or(saver.close(), err); errors.Is(err, pipeout.ErrPartlyRead) && len(unread) > 0 {
		fmt.Fprintf(s.err, "Warning: message %d: %s; it counts as unread\n", unread[0].Seq, err)
		_ = s.topic.ReportFailure(ctx, s.cursor, unread[0], err) // the exit code matters more
		return signaled{syscall.SIGPIPE}
	}
	return err
}

// A cursorSaver saves a cursor in the background. Each save covers all messages since the last.
type cursorSaver struct {
	latest  chan topic.Message // holds the position that is not saved yet
	closing chan struct{}
	done    chan error
}

// startCursorSaver starts a saver, which calls failed and stops if save returns an error.
func startCursorSaver(failed func(), save func(topic.Message) error) *cursorSaver {
	s := &cursorSaver{make(chan topic.Message, 1), make(chan struct{}), make(chan error, 1)}
	go func() {
		defer close(s.done)
		for m := range s.latest {
			if err := save(m); err != nil {
				s.done <- err
				failed()
				return
			}
			select {
			case <-time.After(saveInterval):
			case <-s.closing:
			}
		}
	}()
	return s
}

// record makes m the next position to save. It does not block.
func (s *cursorSaver) record(m topic.Message) {
	select {
	case <-s.latest:
	default:
	}
	s.latest <- m
}

// close waits until the last position is saved.
func (s *cursorSaver) close() error {
	close(s.latest)
	close(s.closing)
	return <-s.done
}
