# Extracts the examples of docs/reference/clients.md into the directory `out`, with `port` in place of 2379, and prints their names.
# An example is a section with code blocks. NAME is its heading in lower case.
#
# - An `sh` block has commands whose output is not checked. They go to NAME.sh.
# - A `console` block has commands after "$ ", which also go to NAME.sh, and their standard output, which goes to NAME.expected.
# - Any other block is a file in the directory NAME. The text before the block must end with the file's path in backticks and a colon.

function fail(message) {
    print "FAILED: " FILENAME ":" FNR ": " message >"/dev/stderr"
    failed = 1
    exit 1
}

function make_directory(path) {
    if (system("mkdir -p '" path "'") != 0) fail("cannot create " path)
}

!inside && /^```/ {
    if (name !~ /^[a-z]+$/) fail("this code block is outside the section of a language, so nothing would run it")
    example = out "/" name
    if (!(name in examples)) {
        examples[name] = 1
        make_directory(example)
        print name
    }
    inside = 1
    kind = substr($0, 4)
    if (kind == "sh") {
        file = example ".sh"
        print "{" >file
    } else if (kind != "console") {
        if (!match(text, /`[A-Za-z0-9_.\/-]+`:$/)) fail("the text before this code block names no file")
        file = directory = example "/" substr(text, RSTART + 1, RLENGTH - 3)
        sub(/\/[^\/]*$/, "", directory)
        make_directory(directory)
    }
    next
}

inside && /^```$/ {
    if (kind == "sh") print "} >&2" >file
    inside = 0
    text = ""
    next
}

inside {
    if (gsub(/2379/, port)) has_port[name] = 1
    if (kind != "console") {
        print >file
    } else if (/^\$ /) {
        print substr($0, 3) >(example ".sh")
    } else {
        print >(example ".expected")
        has_output[name] = 1
    }
    next
}

/^## / { name = tolower(substr($0, 4)) }
NF { text = $0 }

END {
    if (failed) exit 1
    if (inside) fail("a code block is not closed")
    for (name in examples) {
        # A client's default address would reach a server that the test did not start.
        if (!(name in has_port)) fail("the example " name " does not name the port 2379")
        if (!(name in has_output)) fail("the example " name " shows no output to check")
    }
}
