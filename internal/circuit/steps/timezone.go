package steps

import "strings"

func timezoneType() *Type {
	return &Type{
		Name: "timezone", single: true,
		Doc: "The time zone of the host. Running programs keep the old one until they restart. When you remove the step, the time zone stays.",
		Attributes: []Attribute{
			{
				Name: "name", Type: String, Required: true, Doc: `The name in the IANA database, such as "Europe/Brussels" or "UTC".`,
				check: matches(`^[A-Za-z0-9+_-]+(/[A-Za-z0-9+_-]+)*$`, `%q is not a time zone; use a name such as "Europe/Brussels" or "UTC"`),
				same:  canonical(func(name string) string { return strings.TrimPrefix(name, "Etc/") }), // tzdata of Debian turns UTC into Etc/UTC
			},
		},
		paths: func(Values) []string { return []string{"/etc/localtime"} },

		compared: []string{"name"},
		observe: together(readTimezone, func(_ *Step, out string) Reading {
			r := Reading{Exists: true, Values: Values{"name": nil}}
			if _, name, found := strings.Cut(out, "zoneinfo/"); found { // otherwise it is a copy of a file, or missing
				r.Values["name"] = name
			}
			return r
		}),
		change: func(s *Step, _ Plan) change {
			return change{script: changeTimezone, args: []string{s.Args.Text("name")}}
		},
	}
}

var (
	readTimezone   = loadScript("timezone/read.sh")
	changeTimezone = loadScript("timezone/change.sh")
)
