//! Hides the keys that `object_store` cannot represent, such as `a//b`, from S3 listings.
//!
//! One such key would fail its whole listing. No backup writes one, so it is a foreign object.

use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::path::Path;
use quick_xml::events::Event;
use serde::Deserialize;

#[derive(Debug)]
pub(super) struct Connector;

#[derive(Debug)]
struct Filter(HttpClient);

/// An object or a common prefix.
#[derive(Deserialize)]
struct ListedObject {
    #[serde(rename = "Key", alias = "Prefix")]
    name: String,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(Filter(client)))
    }
}

#[async_trait::async_trait]
impl HttpService for Filter {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut query = request.uri().query().unwrap_or_default().split('&');
        let is_listing = query.any(|pair| pair == "list-type=2");
        let response = self.0.execute(request).await?;
        if !is_listing || !response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = body.bytes().await?;
        let body = filter(&body).map_err(|error| HttpError::new(HttpErrorKind::Decode, error))?;
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

fn filter(listing: &[u8]) -> Result<Vec<u8>, quick_xml::DeError> {
    let mut reader = quick_xml::Reader::from_reader(listing);
    let mut kept = Vec::with_capacity(listing.len());
    loop {
        let start = reader.buffer_position() as usize;
        let is_entry = match reader.read_event()? {
            Event::Eof => return Ok(kept),
            Event::Start(tag) if matches!(&*tag, "Contents" | "CommonPrefixes") => {
                reader.read_to_end(tag.name())?;
                true
            }
            _ => false,
        };
        let part = &listing[start..reader.buffer_position() as usize];
        if !is_entry || is_representable(&quick_xml::de::from_reader::<_, ListedObject>(part)?.name)
        {
            kept.extend(part);
        }
    }
}

/// `object_store` would read `/a` as `a`, which is another key.
fn is_representable(name: &str) -> bool {
    !name.starts_with('/') && Path::parse(name).is_ok()
}
