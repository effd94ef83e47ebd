package main

import (
	"os"
	"time"
)

// A diskReading holds what an agent has written so far.
type diskReading struct {
	agent  *realAgent
	at     time.Time
	writes int64
	files  map[string]os.FileInfo
}

func readDisks(agents []*realAgent) (readings []diskReading, err error) {
	for _, a := range agents {
		r := diskReading{agent: a, at: time.Now(), files: map[string]os.FileInfo{}}
		if r.writes, err = a.blockWrites(); err != nil {
			return nil, err
		}
		entries, err := os.ReadDir(a.dataDir)
		if err != nil {
			return nil, err
		}
		for _, e := range entries {
			if info, err := e.Info(); err == nil && info.Mode().IsRegular() {
				r.files[e.Name()] = info
			}
		}
		readings = append(readings, r)
	}
	return readings, nil
}

// dailyWrites returns the bytes that one of the agents would write in a day, on average, if it went
// on as it has during the changes since the readings.
func dailyWrites(before []diskReading, length time.Duration) (float64, error) {
	var sum int64
	for _, b := range before {
		after, err := readDisks([]*realAgent{b.agent})
		if err != nil {
			return 0, err
		}
		sum += after[0].writes - b.writes + appended(b.files, after[0].files)
	}
	return float64(sum) / float64(len(before)) * (24 * time.Hour).Seconds() / length.Seconds(), nil
}

// appended returns the bytes that were appended to files. A base is rewritten once its journal has
// reached its size, which is too rare to be seen in a short run. Each appended byte therefore stands
// for one more byte of a later rewrite.
func appended(before, after map[string]os.FileInfo) (n int64) {
	for name, now := range after {
		if earlier, ok := before[name]; ok && os.SameFile(earlier, now) {
			n += max(0, now.Size()-earlier.Size())
		}
	}
	return n
}
