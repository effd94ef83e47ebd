package fleet

import (
	"os"
	"path/filepath"
	"time"
)

// A diskReading holds what an agent has written so far.
type diskReading struct {
	agent  *realAgent
	writes int64
	files  map[string]os.FileInfo
}

// readDisks first flushes the agents' files. The kernel counts a page when it becomes dirty, so
// appending to a page that is dirty already would seem to cost nothing.
func readDisks(agents []*realAgent) (readings []diskReading, err error) {
	for _, a := range agents {
		r := diskReading{agent: a, files: map[string]os.FileInfo{}}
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
				flush(filepath.Join(a.dataDir, e.Name()))
			}
		}
		readings = append(readings, r)
	}
	return readings, nil
}

func flush(path string) {
	if f, err := os.Open(path); err == nil { // a temporary file may be gone
		_ = f.Sync()
		f.Close()
	}
}

// dailyWrites returns the bytes that one of the agents would write in a day, on average, if it went
// on as it has during the changes since the readings.
//
// Base files are rewritten too rarely to be seen in a short run, so both rules of package cachefile
// are allowed for: a rewrite when the journal has twice the base's size, and one after 16,384
// records, which take at least nine hours.
func dailyWrites(before []diskReading, length time.Duration) (float64, error) {
	const rewritesPerDay = 3
	var sum float64
	for _, b := range before {
		readings, err := readDisks([]*realAgent{b.agent})
		if err != nil {
			return 0, err
		}
		after := readings[0]
		sum += float64(after.writes-b.writes+appended(b.files, after.files)/2) * (24 * time.Hour).Seconds() / length.Seconds()
		for _, info := range after.files {
			sum += rewritesPerDay * float64(info.Size())
		}
	}
	return sum / float64(len(before)), nil
}

// appended returns the bytes that were appended to files.
func appended(before, after map[string]os.FileInfo) (n int64) {
	for name, now := range after {
		if earlier, ok := before[name]; ok && os.SameFile(earlier, now) {
			n += max(0, now.Size()-earlier.Size())
		}
	}
	return n
}
