package install

import (
	"bytes"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/runner/host"
)

// This file parses what a host answers. The host may lie, so each value has a pattern with a maximum length.

// longestAnswer is enough for a thousand partitions.
const longestAnswer = 1 << 20

// word matches names of devices, types of file systems, UUIDs, boot IDs and the names of store paths.
var word = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9!+=?:._-]*$`)

// isWord checks the length apart from the expression. With {0,255}, compiling it would slow down each start of the program.
func isWord(text string) bool { return len(text) <= 256 && word.MatchString(text) }

// eachLine calls parse with the first word and the rest of each line. The last line must be "end yes".
func eachLine(answer []byte, parse func(key, value string) (valid bool)) error {
	if len(answer) > longestAnswer {
		return fmt.Errorf("the output of the host is longer than %d bytes", longestAnswer)
	}
	facts, err := host.Answer(answer).Facts()
	if err != nil || len(facts)+1 != bytes.Count(answer, []byte("\n")) { // nothing may follow the end
		return host.ErrIncomplete
	}
	for _, fact := range facts {
		if !parse(fact.Key, strings.TrimSpace(fact.Value)) {
			return fmt.Errorf("the output of the host has an invalid line: %.80q", fact.Key+" "+fact.Value)
		}
	}
	return nil
}

// parseFacts parses the output of survey.sh.
func parseFacts(answer []byte) (Facts, error) {
	f := Facts{Age: UnknownAge}
	err := eachLine(answer, func(key, value string) bool {
		switch key {
		case "kind":
			f.Kind = value
			return value == NixOS || value == Installer || value == Other
		case "boot":
			f.BootID = value
			return isWord(value)
		case "mounted":
			f.Mounted = true
		case "below":
			f.Below = true
		case "age":
			f.Age = parseAge(value)
		case "layout":
			f.Layout = value
			return isWord(value) || isStorePath(value)
		case "finished":
			f.Finished = value
			return isStorePath(value)
		default:
			return false
		}
		return true
	})
	if err == nil && f.BootID == "" {
		err = host.ErrIncomplete
	}
	if err != nil {
		return Facts{Age: UnknownAge}, err
	}
	return f, nil
}

func isStorePath(text string) bool {
	return nix.IsStorePath(text) && isWord(strings.TrimPrefix(text, nix.DefaultStore+"/"))
}

// parseAge returns UnknownAge unless the text is a number of seconds.
func parseAge(text string) time.Duration {
	seconds, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		return UnknownAge
	}
	return time.Duration(seconds) * time.Second
}

// parseDisks parses the output of disks.sh for these devices.
func parseDisks(answer []byte, devices []string, wipesAll bool) (Disks, error) {
	var all []Disk
	found := make([]bool, len(devices))
	// The script also prints the names of other block devices, such as RAID arrays.
	update := func(name string, change func(*Disk)) bool {
		for i := range all {
			if all[i].name == name {
				change(&all[i])
			}
		}
		return isWord(name)
	}
	err := eachLine(answer, func(key, value string) bool {
		first, rest, _ := strings.Cut(value, " ")
		switch key {
		case "disk":
			size, ends, _ := strings.Cut(rest, " ")
			sectors, err := strconv.ParseUint(size, 10, 54)
			all = append(all, Disk{name: first, size: sectors * 512, zeros: ends == "zeros", Wiped: wipesAll})
			return err == nil && isWord(first) && len(all) <= mostDisks
		case "content":
			if len(all) == 0 {
				return false
			}
			last := &all[len(all)-1]
			last.contents = append(last.contents, parseContent(rest))
			return true
		case "root":
			return update(value, func(d *Disk) { d.root = true })
		case "erasing":
			return update(value, func(d *Disk) { d.erasing = true })
		case "device":
			n, err := strconv.Atoi(first)
			if err != nil || n < 0 || n >= len(devices) {
				return false
			}
			return update(rest, func(d *Disk) {
				d.Wiped = true
				found[n] = true
			})
		}
		return false
	})
	if err != nil {
		return Disks{}, err
	}
	disks := Disks{All: all}
	for n, device := range devices {
		if !found[n] {
			disks.Missing = append(disks.Missing, device)
		}
	}
	return disks, nil
}

// mostDisks limits the lines that a host adds to the log.
const mostDisks = 1024

// blkidTag matches NAME="VALUE".
var blkidTag = regexp.MustCompile(`([A-Z_]+)="((?:[^"\\]|\\.)*)"`)

// parseContent parses a line of blkid. It leaves out values that it cannot use, so the content counts as unknown.
func parseContent(line string) (c content) {
	for _, tag := range blkidTag.FindAllStringSubmatch(line, -1) {
		switch name, value := tag[1], tag[2]; {
		case name == "LABEL":
			c.label = value
		case !isWord(value):
		case name == "TYPE":
			c.kind = value
		case name == "PTTYPE":
			c.table = value
		case name == "UUID":
			c.uuid = value
		}
	}
	return c
}
