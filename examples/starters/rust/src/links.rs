//! The links: connections to the other servers. Your work begins here.
//!
//! Write a type for one link, and a link manager that opens, accepts and keeps all links.
//! The steps, each with the guarantee of the assignment that it serves:
//!
//! 1. Listen on port 3000 + id, and dial the servers with smaller ids. They may start later than
//!    this one, so try again until they answer. `read_line` in main.rs works for links too. (Start)
//! 2. Send `ping <id>` on each link, immediately and then regularly. The first line that arrives tells
//!    which server is at the other end. Now it is alive. (Start)
//! 3. A server is dead when its link ends, or when it has been silent for too long. (Crash)
//! 4. Send each broadcast on all links as `msg <id> <contents>`. TCP preserves the order on each
//!    link. Your threads have to preserve it as well. (Order)
//! 5. A restarted server opens a new link, possibly before the old one is seen to close. (Restart)
//! 6. A write to a frozen server blocks. The other servers and the master must not. (Crash, Load)
