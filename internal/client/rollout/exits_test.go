package rollout

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// A scene is a rollout of the value "new" with a pause of 20 s, which is played second by second.
type scene struct {
	*world
	second int
}

func (s *scene) living(program string) []*modelReader {
	other := func(r *modelReader) bool { return r.dead || r.program != program }
	return slices.DeleteFunc(slices.Clone(s.readers), other)
}

func (s *scene) start(program string) *modelReader {
	r := s.join(false)
	r.program, r.hidesExit = program, false
	return r
}

// after calls end for each reader that has used the value for the given time.
func (s *scene) after(seconds time.Duration, end func(*modelReader)) {
	for _, r := range s.readers {
		if !r.dead && r.data == "new" && s.now.Sub(r.since) >= seconds*time.Second {
			end(r)
		}
	}
}

func (s *scene) crash(r *modelReader)   { r.dead = true; s.expire(r) }
func (s *scene) restart(r *modelReader) { s.exit(r); s.start(r.program) }

// every replaces the oldest reader of the program at the given interval.
func (s *scene) every(seconds int, program string) {
	if s.second%seconds == 0 {
		s.restart(s.living(program)[0])
	}
}

// cron runs the program for 6 s in every 10 s. Its first run is the newest reader at the offer.
func (s *scene) cron(program string) {
	switch s.second % 10 {
	case 0:
		s.start(program)
	case 6:
		s.exit(s.readers[len(s.readers)-1])
	}
}

// pause stops all copies of the program in one second, and starts a copy in another.
func (s *scene) pause(program string, stop, start int) {
	switch s.second {
	case stop:
		for _, r := range s.living(program) {
			s.exit(r)
		}
	case start:
		s.start(program)
	}
}

// crashOnValue crashes each copy of the program that has used the value for a second.
func (s *scene) crashOnValue(program string) {
	s.after(1, func(r *modelReader) {
		if r.program == program {
			s.crash(r)
		}
	})
}

func TestExitsAndJoinersFollowTheRule(t *testing.T) {
	const noCopy, third = "exited before it had used the value for a pause", "3 readers of "
	for name, c := range map[string]struct {
		programs string
		service  bool
		play     func(*scene)
		failure  string
		// spared is how many readers from before the offer never get a withdrawn value.
		spared int
	}{
		"the value ends its reader": {
			programs: "a a a", play: func(s *scene) { s.after(1, s.exit) }, failure: "a " + noCopy, spared: 2,
		},
		"the value ends its supervised reader": {
			programs: "a a a", play: func(s *scene) { s.after(1, s.restart) }, failure: third + "a", spared: 2,
		},
		"twelve workers are recycled": {
			programs: strings.Repeat("a ", 12), service: true, play: func(s *scene) { s.every(5, "a") },
		},
		"the newest reader loops": {programs: "a a a", play: func(s *scene) {
			if s.second%5 == 0 {
				s.restart(s.readers[len(s.readers)-1])
			}
		}},
		"a job ends before its turn": {programs: "a a job", service: true, play: func(s *scene) { s.cron("job") }},
		"short runs join":            {programs: "a a a", service: true, play: func(s *scene) { s.cron("a") }},
		"a job ends during its trial": {
			programs: "job a", play: func(s *scene) { s.after(5, s.exit) }, failure: "job " + noCopy, spared: 1,
		},
		"jobs always overlap": {
			programs: "a job job", play: func(s *scene) { s.every(5, "job") }, failure: third + "job", spared: 2,
		},
		"a pool is recycled before its turn": {programs: "a b b b b", play: func(s *scene) { s.every(6, "b") }},
		"the value crashes such a pool": {
			programs: "a b b", failure: "b stopped", spared: 2,
			play: func(s *scene) {
				if s.second < 12 {
					s.every(5, "b")
				}
				s.crashOnValue("b")
			},
		},
		"a program restarts before its turn": {programs: "a b b", play: func(s *scene) { s.pause("b", 5, 7) }},
		"the value crashes such a program": {
			programs: "a b b", failure: "b stopped", spared: 2,
			play: func(s *scene) { s.pause("b", 5, 7); s.crashOnValue("b") },
		},
		"such a program returns after the last stage": {
			programs: "a b", service: true, failure: "b stopped", spared: 1,
			play: func(s *scene) { s.pause("b", 18, 26); s.crashOnValue("b") },
		},
		"such a program restarts twice": {
			programs: "a b", failure: "b stopped", spared: 1,
			play: func(s *scene) { s.pause("b", 5, 7); s.pause("b", 10, 12); s.crashOnValue("b") },
		},
		"the publisher forgets such a program": {
			programs: "a b", failure: "b stopped", spared: 1,
			play: func(s *scene) {
				if s.second == 10 {
					s.publishers[0].absent = nil // as after a restart
				}
				s.pause("b", 5, 7)
				s.crashOnValue("b")
			},
		},
		"one of two jobs is always running": {programs: "a x y", play: func(s *scene) {
			s.pause("x", s.second/10*10+1, s.second/10*10+4)
			s.pause("y", s.second/10*10+6, s.second/10*10+9)
		}},
		"a program ends for good": {programs: "a b", play: func(s *scene) { s.pause("b", 5, -1) }},
		"a crash after the pause": {
			programs: "a a a", play: func(s *scene) { s.after(30, s.crash) }, failure: "a stopped", spared: 1,
		},
		"an exit after the pause": {programs: "a a a", play: func(s *scene) { s.after(30, s.exit) }},
		"the checks see an exit after the pause": {
			programs: "a a a", service: true, failure: "critical", spared: 1,
			play: func(s *scene) {
				s.after(30, func(r *modelReader) {
					s.exit(r)
					s.verdict = func() Verdict { return Verdict{Veto: "critical"} }
				})
			},
		},
		"publishers have different flags": {programs: "a a a", service: true, play: func(s *scene) {
			if s.second == 5 {
				s.startPublisher(1, "new").Pause = time.Hour
			}
			if s.second%7 == 0 {
				s.start("b")
			}
		}},
	} {
		s := &scene{world: worldOf(c.programs)}
		first := slices.Clone(s.readers)
		p := s.startPublisher(0, "new")
		p.setOptions(true, c.service, false)
		p.Pause = 20 * time.Second
		for s.second = 1; s.second < 300 && s.publishers != [2]*modelPublisher{}; s.second++ {
			for range 2 {
				s.runPublisher(0)
				s.runPublisher(0)
				s.runPublisher(1)
				s.runPublisher(1)
			}
			s.runReaders()
			c.play(s)
			first = slices.DeleteFunc(first, func(r *modelReader) bool { return r.data == "new" })
		}

		stored := string(s.keys[modelKey].Value) == "new"
		if s.second == 300 || s.err != nil || stored != (c.failure == "") ||
			!strings.Contains(fmt.Sprint(p.err), c.failure) || (!stored && len(first) != c.spared) {
			t.Errorf("%s: after %d s, got stored = %v, %d readers spared and the errors %v, %v; want %q and %d",
				name, s.second, stored, len(first), p.err, s.err, c.failure, c.spared)
		}
	}
}
