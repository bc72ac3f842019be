package servers

import (
	"math/rand/v2"
	"os"
	"path/filepath"
)

// Damage flips a random bit in one of the files of a replica that match a pattern, if there is any. The replica must be
// killed or paused, because it could otherwise replace that file meanwhile.
func (c *Cluster) Damage(replica Node, pattern string) {
	paths, err := filepath.Glob(filepath.Join(c.dev.Replicas[replica].Data, pattern))
	Check(c.t, err)
	if len(paths) == 0 {
		return
	}
	path := paths[rand.N(len(paths))]
	info, err := os.Stat(path)
	Check(c.t, err)
	if info.Size() > 0 {
		c.flipBit(path, rand.N(info.Size()))
	}
}

// DamageStates makes the database of saved states unreadable. A random bit could be in an unused page.
func (c *Cluster) DamageStates(replica Node) {
	c.flipBit(filepath.Join(c.dev.Replicas[replica].Data, "states.redb"), 0)
}

func (c *Cluster) flipBit(path string, offset int64) {
	c.t.Logf("damage in byte %d of %s", offset, path)
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	Check(c.t, err)
	defer file.Close()
	content := make([]byte, 1)
	_, err = file.ReadAt(content, offset)
	Check(c.t, err)
	content[0] ^= 1 << rand.N(8)
	_, err = file.WriteAt(content, offset)
	Check(c.t, err)
}

// AwaitRepairs waits until a replica has checked all its files anew, and has nothing left to repair. The cluster needs a
// short scrub_interval.
func (c *Cluster) AwaitRepairs(replica Node) {
	c.t.Helper()
	// The current pass may be beyond the damage already.
	goal := c.Metric(replica, "quorate_disk_scrubs_total") + 2
	Await(c.t, replica.String()+" has repaired its files", func() bool {
		return c.Metric(replica, "quorate_disk_scrubs_total") >= goal && c.Metric(replica, "quorate_disk_unrepaired") == 0
	})
}
