//! Finding the leader of an etcd cluster.

use etcd_client::Client;

/// The address of the leader, once every member knows one.
pub async fn find_leader(urls: &[String]) -> Result<String, String> {
    let mut leader = None;
    for url in urls {
        let ask = async {
            let mut client = Client::connect([url], None).await?;
            client.status().await
        };
        let status = ask.await.map_err(|error| format!("{url}: {error}"))?;
        let member = status.header().map_or(0, |header| header.member_id());
        match status.leader() {
            0 => return Err(format!("{url} knows no leader")),
            known if known == member => leader = Some(url.clone()),
            _ => {}
        }
    }
    leader.ok_or_else(|| "there is no leader".to_owned())
}
