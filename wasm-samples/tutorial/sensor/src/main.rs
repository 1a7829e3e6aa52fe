//! Publishes each line from a serial sensor to an MQTT broker.
//!
//! With an outbox, `publish` returns once the reading is on disk, so the application needs no buffer of its own.

use std::error::Error;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::time::Duration;

use self::fermyon::spin::mqtt::{Connection, Qos};

wit_bindgen::generate!();

const KEEP_ALIVE_SECONDS: u64 = 60;

fn main() -> Result<(), Box<dyn Error>> {
    let [address, username, password, topic] =
        ["MQTT_ADDRESS", "MQTT_USERNAME", "MQTT_PASSWORD", "MQTT_TOPIC"]
            .map(|name| std::env::var(name).unwrap_or_default());
    let broker = Connection::open(&address, &username, &password, KEEP_ALIVE_SECONDS)?;
    for reading in BufReader::new(File::open("/dev/serial")?).lines() {
        let reading = reading?;
        // This fails while the outbox is full.
        while let Err(error) = broker.publish(&topic, reading.as_bytes(), Qos::AtLeastOnce) {
            eprintln!("failed to publish {reading}: {error}");
            std::thread::sleep(Duration::from_secs(5));
        }
        println!("accepted {reading}");
    }
    Err("the sensor was disconnected".into())
}
