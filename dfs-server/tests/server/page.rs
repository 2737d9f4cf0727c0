//! The page in a browser: Chromium, driven over WebDriver (<https://www.w3.org/TR/webdriver2/>).

use crate::harness::site::Site;
use crate::harness::{DEADLINE, run_within};
use dfs_core::access::Credentials;
use dfs_fixtures::require_program;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The key of an element reference in WebDriver replies.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// A browser with one window, which is closed when the test ends.
struct Browser {
    driver: Child,
    address: SocketAddr,
    session: String,
}

impl Browser {
    /// Starts a browser that saves downloads below `folder`.
    async fn start(folder: &Path) -> Browser {
        let (chromium, driver) = (require_program("chromium"), require_program("chromedriver"));
        let mut driver = Command::new(driver);
        driver.arg("--port=0").env("HOME", folder).process_group(0);
        let mut driver = driver.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let said = BufReader::new(driver.stdout.take().unwrap());
        let port = said.lines().map_while(Result::ok).find_map(|line| {
            line.split_once("successfully on port ")?.1.trim_end_matches('.').parse().ok()
        });
        let address = SocketAddr::from(([127, 0, 0, 1], port.expect("the driver names its port")));
        let mut browser = Browser { driver, address, session: String::new() };
        // Disable all other network traffic. As root, Chromium cannot start its sandbox.
        let mut args = vec![
            "--headless",
            "--disable-gpu",
            "--disable-quic",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--disable-dev-shm-usage",
        ];
        args.extend(nix::unistd::geteuid().is_root().then_some("--no-sandbox"));
        let data = format!("--user-data-dir={}", folder.join("profile").display());
        args.push(&data);
        let saves = folder.join("saved");
        let options = json!({
            "binary": chromium,
            "args": args,
            "prefs": {"download.default_directory": saves, "download.prompt_for_download": false},
        });
        let wanted = json!({"goog:chromeOptions": options, "unhandledPromptBehavior": "ignore"});
        let wanted = json!({"capabilities": {"alwaysMatch": wanted}});
        let session = browser.ask("POST", "/session", &wanted).await;
        browser.session = session["sessionId"].as_str().expect("a session").into();
        browser
    }

    /// Sends one WebDriver command and returns its result.
    async fn ask(&self, method: &str, path: &str, body: &Value) -> Value {
        let answer = tokio::time::timeout(DEADLINE * 2, async {
            let mut conn = tokio::net::TcpStream::connect(self.address).await.unwrap();
            conn.write_all(self.request(method, path, body).as_bytes()).await.unwrap();
            let mut bytes = Vec::new();
            loop {
                assert_ne!(conn.read_buf(&mut bytes).await.unwrap(), 0, "{method} {path}");
                let text = String::from_utf8_lossy(&bytes).into_owned();
                let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
                let head = head.to_lowercase();
                let (_, len) = head.split_once("content-length:").expect("a length");
                let len: usize = len.lines().next().unwrap().trim().parse().unwrap();
                if body.len() >= len {
                    return serde_json::from_str::<Value>(body).unwrap()["value"].take();
                }
            }
        });
        let answer = answer.await.expect("the browser answers");
        assert!(answer["error"].is_null(), "{method} {path} {body}: {answer}");
        answer
    }

    fn request(&self, method: &str, path: &str, body: &Value) -> String {
        let (address, body) = (self.address, body.to_string());
        let len = body.len();
        format!(
            "{method} {path} HTTP/1.1\r\nHost: {address}\r\nContent-Length: {len}\r\n\r\n{body}"
        )
    }

    /// Sends a command to the browser session.
    async fn tell(&self, command: &str, body: Value) -> Value {
        self.ask("POST", &format!("/session/{}/{command}", self.session), &body).await
    }

    /// Evaluates a JavaScript expression.
    async fn value(&self, expression: &str) -> Value {
        let script = format!("return {expression}");
        self.tell("execute/sync", json!({"script": script, "args": []})).await
    }

    /// Waits until the expression is true.
    async fn until(&self, expression: &str) {
        let began = Instant::now();
        while self.value(expression).await != true {
            if began.elapsed() > DEADLINE {
                let page = self.value("document.body.innerText").await;
                panic!("never true: {expression}\n{}", page.as_str().unwrap());
            }
            // Poll, because the page sends no notification.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until the page lists exactly these names.
    async fn until_names(&self, names: &[&str]) {
        let found = "[...document.querySelectorAll('#entries a')].map(a => a.innerText)";
        self.until(&format!("JSON.stringify({found}) === JSON.stringify({})", json!(names))).await;
    }

    async fn element(&self, selector: &str) -> String {
        let found = json!({"using": "css selector", "value": selector});
        let found = self.tell("element", found).await;
        format!("element/{}", found[ELEMENT].as_str().expect(selector))
    }

    async fn click(&self, selector: &str) {
        let element = self.element(selector).await;
        self.tell(&format!("{element}/click"), json!({})).await;
    }

    /// Finds an element, checks that a pointer would hit it, and clicks it, all in one script.
    /// Every listing and every change event replaces the rows, so references to them go stale.
    async fn click_in_row(&self, selector: &str) {
        let script = "const target = document.querySelector(arguments[0]);
            const { x, y, width, height } = target.getClientRects()[0];
            const hit = document.elementFromPoint(x + width / 2, y + height / 2);
            if (hit !== target) throw new Error('the element is not clickable');
            target.click();";
        self.tell("execute/sync", json!({"script": script, "args": [selector]})).await;
    }

    /// Accepts a dialog, after entering `text` if given.
    async fn answer(&self, text: Option<&str>) {
        if let Some(text) = text {
            self.tell("alert/text", json!({"text": text})).await;
        }
        self.tell("alert/accept", json!({})).await;
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The driver closes the browser, even after a failure. Killing the group ends the rest.
        let end = self.request("DELETE", &format!("/session/{}", self.session), &json!({}));
        if let Ok(mut conn) = TcpStream::connect(self.address) {
            let _ = conn.set_read_timeout(Some(DEADLINE));
            let _ = conn.write_all(end.as_bytes());
            let _ = std::io::Read::read(&mut conn, &mut [0; 64]);
        }
        let group = nix::unistd::Pid::from_raw(self.driver.id() as i32);
        let _ = nix::sys::signal::killpg(group, nix::sys::signal::Signal::SIGKILL);
        let _ = self.driver.wait();
    }
}

#[test]
fn page_manages_files_and_shows_what_others_change() {
    // Each step has its own deadline. On a busy machine they add up to half a minute.
    run_within(DEADLINE * 9, async {
        let folder = tempfile::tempdir().unwrap();
        let browser = Browser::start(folder.path()).await;
        let site = Site::of(Credentials::root()).await;
        site.put("old", b"1").await;
        browser.tell("url", json!({"url": format!("http://{}/", site.address)})).await;
        browser.until_names(&["old"]).await;

        // Changes by other clients appear without a reload, and names are not interpreted as HTML.
        let evil = "<img src=x onerror=window.ran=1>";
        browser.until("changes.readyState === EventSource.OPEN").await;
        site.put("%3Cimg%20src%3Dx%20onerror%3Dwindow.ran%3D1%3E", b"").await;
        browser.until_names(&[evil, "old"]).await;
        assert_eq!(browser.value("document.querySelectorAll('#entries img').length").await, 0);
        site.ask("DELETE /v1/files/old").await;
        browser.until_names(&[evil]).await;

        browser.click("#make").await;
        browser.answer(Some("a b")).await;
        browser.until_names(&[evil, "a b/"]).await;
        browser.click_in_row("#entries a[href='#/a%20b']").await;
        browser.until("!document.getElementById('empty').hidden").await;

        let bytes: Vec<u8> = (0..300_000_u32).map(|at| (at >> 5) as u8).collect();
        std::fs::write(folder.path().join("f.bin"), &bytes).unwrap();
        let chosen = browser.element("#chosen").await;
        let path = folder.path().join("f.bin");
        browser.tell(&format!("{chosen}/value"), json!({"text": path})).await;
        browser.until_names(&["f.bin"]).await;
        assert!(site.ask("GET /v1/files/a%20b/f.bin").await.body == bytes);
        browser.click_in_row("#entries a").await;
        let (saved, began) = (folder.path().join("saved/f.bin"), Instant::now());
        while std::fs::read(&saved).unwrap_or_default() != bytes {
            assert!(began.elapsed() < DEADLINE, "the file was not saved");
            // Poll while the browser saves the file.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }

        browser.click_in_row("[aria-label='Rename f.bin']").await;
        browser.answer(Some("g")).await;
        browser.until_names(&["g"]).await;
        assert!(site.ask("GET /v1/files/a%20b/g").await.body == bytes);
        browser.click_in_row("[aria-label='Delete g']").await;
        browser.answer(None).await;
        browser.until_names(&[]).await;
        assert_eq!(site.ask("GET /v1/files/a%20b/g").await.status, 404);
        assert_eq!(browser.value("typeof window.ran").await, "undefined");
        assert_eq!(browser.value("document.getElementById('messages').innerText").await, "");
        browser.click("#to-server").await;
        browser.until("document.getElementById('space').innerText.includes('free of')").await;
    });
}
