// Tests the web console in Chromium, on three real servers. `.ci/run browser` runs this file.
//
// QUORATE_PROGRAM      the server
// QUORATE_SCREENSHOTS  the directory for a screenshot of each test
// QUORATE_CHILDREN     the number of children of the large znode
// QUORATE_ASSETS       if set, the browser loads the console's files from this directory, so that
//                      changing them needs no build

// The tests share one page and one ensemble, and run in this order.
import './overview.mjs';
import './editor.mjs';
import './pages.mjs';
import './freshness.mjs';
// These start ensembles of their own.
import './numbers.mjs';
import './access.mjs';
