//go:build unix

package s3test

import (
	"errors"
	"syscall"
)

// Freeze suspends the server. It still accepts connections, but answers nothing.
func (s *Server) Freeze() {
	s.tb.Helper()
	s.signal(syscall.SIGSTOP)
	// The server may go on answering for a moment after the signal was sent.
	for {
		if _, err := syscall.Wait4(s.process.Cmd.Process.Pid, nil, syscall.WUNTRACED, nil); !errors.Is(err, syscall.EINTR) {
			return
		}
	}
}

// Thaw resumes a frozen server.
func (s *Server) Thaw() {
	s.tb.Helper()
	s.signal(syscall.SIGCONT)
}

func (s *Server) signal(sig syscall.Signal) {
	s.tb.Helper()
	if err := s.process.Cmd.Process.Signal(sig); err != nil {
		s.tb.Fatal(err)
	}
}
