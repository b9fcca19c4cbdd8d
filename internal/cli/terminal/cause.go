package terminal

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Hosts with the same change or the same cause share one entry. Otherwise, the one host with another cause is lost among forty equal ones.

// bookkeeping matches the lines of systemd that depend on the moment at which a journal is read.
var bookkeeping = regexp.MustCompile(`^\S+: ((Start(ing|ed)|Stopp(ing|ed)|Failed to start) \S+\.service|Scheduled restart|Consumed|Start request repeated|Failed with result|Deactivated)`)

// causeOfVerdict is equal for verdicts that need the same explanation. A unit that logs another error has another cause.
func causeOfVerdict(v tfhosts.Verdict) string {
	log := slices.DeleteFunc(slices.Clone(v.Log), func(line string) bool { return v.IsActivated() || bookkeeping.MatchString(line) })
	lines := strings.Split(tfhosts.CauseOf(v.Node, strings.Join(log, "\n")), "\n")
	return fmt.Sprint(v.Result(), tfhosts.CauseOf(v.Node, v.Message), v.FailedUnits, tfhosts.Sorted(lines))
}

// byCause groups hosts by the cause of each, unless the user wants to see everything.
func (t Tables) byCause(names []string, cause func(name string) string) [][]string {
	if t.Verbose {
		return slices.Collect(slices.Chunk(names, 1))
	}
	return tfhosts.GroupBy(names, cause)
}

// byRow returns the hosts of each row of a table. A small fleet keeps one row for each host.
func (t Tables) byRow(names []string, key func(name string) string) [][]string {
	t.Verbose = t.Verbose || len(names) <= tfhosts.SmallFleet
	return t.byCause(names, key)
}

// rowTitle names the hosts of a row, as in "web1 and 96 more". It is short, because it widens the first column.
func rowTitle(names []string) string {
	if all := strings.Join(names, ", "); len(names) == 1 || len(all) <= len(names[0]+" and 99 more") {
		return all
	}
	return fmt.Sprintf("%s and %d more", names[0], len(names)-1)
}

// shared returns the one row for several hosts. A cell in which they differ has "…".
func shared(names []string, rowOf func(name string) []cell) []cell {
	row := rowOf(names[0])
	for _, name := range names[1:] {
		other := rowOf(name)
		for i := range min(len(row), len(other)) {
			if row[i].text != other[i].text {
				row[i].text = "…"
			}
		}
	}
	if len(names) > 1 {
		row[0].text = rowTitle(names)
	}
	return row
}

// list names some hosts in a note.
func (t Tables) list(names []string) string {
	if t.Verbose {
		return strings.Join(names, ", ")
	}
	return tfhosts.ListHosts(names)
}

// remark is a text about one host.
type remark struct{ host, text string }

// merged returns one remark for each cause. It has the list of the hosts, and the text of the first one.
func (t Tables) merged(remarks []remark) (all []remark) {
	if t.Verbose {
		return remarks
	}
	for _, same := range tfhosts.GroupBy(remarks, func(r remark) string { return tfhosts.CauseOf(r.host, r.text) }) {
		var names []string
		for _, r := range same {
			names = append(names, r.host)
		}
		all = append(all, remark{t.list(slices.Compact(names)), same[0].text})
	}
	return all
}
