package demo

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"

	"golang.org/x/term"
)

// enterScreen switches to the alternate screen, hides the cursor, and stops long lines from wrapping.
// leaveScreen undoes that.
const (
	enterScreen = "\x1b[?1049h\x1b[?25l\x1b[?7l\x1b[H"
	leaveScreen = "\x1b[?7h\x1b[?25h\x1b[?1049l"
)

const (
	ctrlC = 0x03
	ctrlD = 0x04
)

// interact shows the site on a terminal, and takes actions from the keyboard until the user quits.
func interact(ctx context.Context, in, out *os.File) error {
	// Raw mode must begin before any child starts. Package proctree would otherwise restore the
	// earlier mode whenever that child is killed.
	saved, err := term.MakeRaw(int(in.Fd()))
	if err != nil {
		return err
	}
	defer term.Restore(int(in.Fd()), saved) //nolint:errcheck // it fails if the terminal has hung up
	fmt.Fprint(out, enterScreen+startingText)
	defer fmt.Fprint(out, leaveScreen)

	ctx, quit := context.WithCancel(ctx)
	defer quit()
	chosen := make(chan action, 2*len(actions))
	go func() { // a read from a terminal cannot be canceled, so this may outlive the call
		readKeys(in, chosen)
		quit()
	}()

	err = withSite(ctx, func(s *site) error {
		view := newScreen(s)
		var drawing sync.WaitGroup
		defer drawing.Wait()
		drawing.Go(func() { view.run(ctx, out) })

		for {
			select {
			case a := <-chosen:
				view.showError(nil)
				view.showError(a.do(s, ctx))
			case <-ctx.Done():
				return nil
			}
		}
	})
	if errors.Is(err, context.Cause(ctx)) { // the user quit during the start
		return nil
	}
	return err
}

// readKeys sends the actions that the user chooses, until the user quits. It drops those for which
// the channel has no room, so that quitting always works.
func readKeys(in io.Reader, chosen chan<- action) {
	keys := bufio.NewReader(in)
	for {
		key, err := keys.ReadByte()
		if err != nil || key == 'q' || key == ctrlC || key == ctrlD {
			return
		}

		for _, a := range actions {
			if a.key == key && len(chosen) < cap(chosen) {
				chosen <- a
			}
		}
	}
}
